package commands

import (
	"context"
	"errors"
	"fmt"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/coordinator"
	"github.com/muster-edge/muster/node/controller/failover"
	"github.com/muster-edge/muster/node/site"
)

// SetOutOfService declares a node powered off, so that Kubernetes moves its stateful pods. It refuses a node that shows
// a sign of life. Declaring a node twice changes nothing.
func (c *Commands) SetOutOfService(ctx context.Context, req api.OutOfServiceRequest) (api.OutOfService, error) {
	s, err := c.requireMaster("declare a node out of service")
	if err != nil {
		return api.OutOfService{}, err
	}
	id, err := findNode(s, req.Node, c.peerName)
	if err != nil {
		return api.OutOfService{}, err
	}
	node := site.NodeID(id)
	name := c.peerName(id)
	if !s.State.Policy.Kubernetes || !s.HasKubernetesNode(node) {
		return api.OutOfService{}, fmt.Errorf("%w: %s is not part of a Kubernetes cluster", api.ErrRefused, name)
	}
	claims, err := coordinator.ClaimsByNode(ctx, s, c.Cluster)
	if err != nil {
		return api.OutOfService{}, fmt.Errorf("declare %s out of service: %w", name, err)
	}
	do := c.Fencer.Check
	if req.Confirm {
		do = c.Fencer.Fence
	}
	pods, err := do(ctx, s, node)
	if errors.Is(err, failover.ErrNodeAlive) {
		return api.OutOfService{}, fmt.Errorf("%w: %s: %w. Power it off, and try again in a minute", api.ErrRefused, name, err)
	}
	if err != nil {
		return api.OutOfService{}, fmt.Errorf("declare %s out of service: %w", name, err)
	}
	if req.Confirm {
		c.Event("failover", name+" is out of service", requestedBy(ctx))
	}
	return api.OutOfService{
		ID: id.String(), Hostname: name, Pods: pods, Volumes: claimNames(claims[node]), Done: req.Confirm,
	}, nil
}
