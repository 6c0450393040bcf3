package checks

import (
	"context"

	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
)

// Sender sends requests as a client does; [Requester] implements it.
type Sender interface {
	Send(context.Context, *site.Snapshot, []netprobe.Port) []health.Response
}

// Exchange is a declared request and its response.
type Exchange struct {
	workloads.Request
	health.Response
}

// SendDeclared sends the declared requests, and returns them in the same order.
func SendDeclared(ctx context.Context, s *site.Snapshot, sender Sender, declared []workloads.Request) (all []Exchange) {
	var ports []netprobe.Port
	for _, r := range declared {
		ports = append(ports, r.Port)
	}
	for i, response := range sender.Send(ctx, s, ports) {
		all = append(all, Exchange{declared[i], response})
	}
	return all
}

// DistrustStalePods marks the pods as not ready whose status may be from before their node's boot. It returns the reason
// that it gave them, or "" if there are none.
func DistrustStalePods(s *site.Snapshot, pods []workloads.Pod) (reason string) {
	for id, name := range s.State.Names {
		if f, _ := s.Facts(id); !f.Kubernetes.StalePods {
			continue
		}
		for i, p := range pods {
			if p.Node == name && p.NotReady == "" && !p.Terminating {
				reason = "its node has not reported on it since it started"
				pods[i].NotReady = reason
			}
		}
	}
	return reason
}
