package workloads

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// Limits on what any namespace's owner can make the nodes send, and pass to each other.
const (
	maxRequests   = 64
	maxPathLength = 256 // bytes
	maxAddresses  = 32
)

// Request is a request that [netprobe.Annotation] declares, whoever installed its object.
type Request struct {
	netprobe.Port

	// Version changes when the owner edits the request, its object or a workload behind it.
	Version uint32
	// IsUpdating means that such a workload still has pods of an earlier template.
	IsUpdating bool
	// IsNew means that its object has only just been created, so its pods may still be starting.
	IsNew bool
	// Workloads holds the versions of those workloads.
	Workloads []uint32
}

// ListRequests returns the declared requests of all namespaces. It omits those that lead only to workloads without
// replicas, and those in a namespace with [k3s.RolloutCheckAnnotation].
func (c *Client) ListRequests(ctx context.Context) (all []Request, _ error) {
	s, err := c.open()
	if err != nil {
		return nil, err
	}
	defer s.api.Close()
	services, err := s.listDeclaring(ctx, "/api/v1/services", "v1", "Service")
	if err != nil {
		return nil, err
	}
	ingresses, err := s.listDeclaring(ctx, "/apis/networking.k8s.io/v1/ingresses", "networking.k8s.io/v1", "Ingress")
	objects := append(ingresses, services...)
	if err != nil || !slices.ContainsFunc(objects, func(o Object) bool { return len(o.Ports) > 0 }) {
		return nil, err
	}
	exempt, err := s.exemptNamespaces(ctx)
	if err != nil {
		return nil, err
	}
	objects = slices.DeleteFunc(objects, func(o Object) bool { return exempt[o.Namespace] })
	listed, err := s.listWorkloads(ctx)
	if err != nil {
		return nil, err
	}
	for _, w := range listed {
		objects = append(objects, w.Object)
	}
	dropIdlePorts(objects)
	for _, o := range objects {
		for _, p := range o.Ports {
			r := Request{Port: p, Version: keyOf(o.Version, p.Host), IsNew: o.isNew}
			for _, w := range workloadsBehind(p, objects) {
				r.Version = keyOf(r.Version, w.Version)
				r.IsUpdating = r.IsUpdating || w.IsUpdating
				r.Workloads = append(r.Workloads, w.Version)
			}
			all = append(all, r)
		}
	}
	if len(all) > maxRequests {
		all = all[:maxRequests+1]
		all[maxRequests].Invalid = fmt.Sprintf("the cluster declares more than %d requests", maxRequests)
	}
	return all, nil
}

// listDeclaring returns all objects of a kind, each with only the ports that have a declared request.
func (s *session) listDeclaring(ctx context.Context, path, apiVersion, kind string) (all []Object, _ error) {
	var invalid error
	err := kubeapi.Each(ctx, s.api, path, "", kubeapi.WholeObjects, func(item json.RawMessage) {
		live, err := decodeLive(item)
		if err != nil {
			invalid = err
			return
		}
		// The items of a list have neither.
		live.whole.SetAPIVersion(apiVersion)
		live.whole.SetKind(kind)
		o := Object{Namespace: live.Metadata.Namespace, Name: live.Metadata.Name, Version: live.version()}
		live.describePorts(&o)
		o.isNew = time.Since(live.Metadata.CreationTimestamp.Time).Abs() < podStartTime
		o.Ports = slices.DeleteFunc(o.Ports, func(p netprobe.Port) bool { return !p.IsDeclared })
		all = append(all, o)
	})
	return all, errors.Join(err, invalid)
}
