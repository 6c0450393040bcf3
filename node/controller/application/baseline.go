package application

import (
	"context"
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/k3s/helm"
	"github.com/muster-edge/muster/node/site"
)

// PortProber probes the application from outside; checks.PublishedPorts implements it.
type PortProber interface {
	// Unanswered returns why one of the ports does not answer on the virtual IP.
	Unanswered(context.Context, *site.Snapshot, []netprobe.Port) condition.Condition
}

// baseline holds the objects that did not work at the last observation of the accepted application. A trial requires
// everything in the charts that it changes, and of the others what worked before. A coordinator that was elected during
// a trial has no baseline, and requires everything.
type baseline map[objectKey]bool

type objectKey struct {
	chart                 helm.Fingerprint
	kind, namespace, name string
}

func (c chartState) keyOf(o helm.Object) objectKey {
	return objectKey{c.fingerprint, o.Kind, o.Namespace, o.Name}
}

func baselineOf(o observation) baseline {
	b := baseline{}
	for _, chart := range o.charts {
		for _, object := range chart.objects {
			if object.NotReady != "" {
				b[chart.keyOf(object)] = true
			}
		}
	}
	return b
}

// exclude removes the objects from an observation that say nothing about the change.
func (b baseline) exclude(o observation) observation {
	for i, chart := range o.charts {
		o.charts[i].objects = slices.DeleteFunc(chart.objects, func(object helm.Object) bool { return b[chart.keyOf(object)] })
	}
	return o
}

// probePorts marks the objects as not ready whose published ports do not answer. Until its chart's pods are ready, they
// are the better explanation.
func (c *Controller) probePorts(ctx context.Context, s *site.Snapshot, o observation) observation {
	for _, chart := range o.charts {
		if !chart.isReady() && !c.attempt.goal.isMonitoring() {
			continue
		}
		for i, object := range chart.objects {
			if problem := c.Ports.Unanswered(ctx, s, portsOf(s, object)); !problem.IsZero() {
				chart.objects[i].NotReady = "it does not answer on the virtual IP: " + problem.Args["error"]
			}
		}
	}
	return o
}
