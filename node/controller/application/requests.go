package application

import (
	"context"
	"slices"

	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
)

// request is a declared request and its outcome.
type request struct {
	workloads.Request
	health.Response
}

func send(ctx context.Context, s *site.Snapshot, with Requester, declared []workloads.Request) (requests []request) {
	var ports []netprobe.Port
	for _, r := range declared {
		ports = append(ports, r.Port)
	}
	for i, response := range with.Send(ctx, s, ports) {
		requests = append(requests, request{declared[i], response})
	}
	return requests
}

// otherRequests sends the declared requests of the objects outside the charts. A chart can break them, for example with
// its settings for the Ingress controller.
func (c *Controller) otherRequests(ctx context.Context, s *site.Snapshot, o observation) []request {
	declared := slices.Clone(o.declared)
	for _, chart := range o.charts {
		for _, object := range chart.objects {
			declared = slices.DeleteFunc(declared, func(r workloads.Request) bool {
				return len(object.Ports) > 0 && object.Ports[0].Name == r.Name
			})
		}
	}
	return send(ctx, s, c.Requester, declared)
}
