package application

import (
	"context"
	"slices"

	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/controller/checks"
	"github.com/muster-edge/muster/node/site"
)

// otherRequests sends the declared requests of the objects outside the charts. A chart can break them, for example with
// its settings for the Ingress controller.
func (c *Controller) otherRequests(ctx context.Context, s *site.Snapshot, o observation) []checks.Exchange {
	declared := slices.Clone(o.declared)
	for _, chart := range o.charts {
		for _, object := range chart.objects {
			declared = slices.DeleteFunc(declared, func(r workloads.Request) bool {
				return len(object.Ports) > 0 && object.Ports[0].Name == r.Name
			})
		}
	}
	return checks.SendDeclared(ctx, s, c.Requester, declared)
}
