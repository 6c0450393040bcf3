package application

import (
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/k3s/helm"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade/bundle"
)

// PortProber probes the application from outside; checks.PublishedPorts implements it.
type PortProber interface {
	// Unanswered returns why one of the ports does not answer on the virtual IP.
	Unanswered(context.Context, *site.Snapshot, []netprobe.Port) condition.Condition
}

// A verdict requires every object, except those that did not work before the trial and that it has not changed. They are
// committed before the first change, so they hold for every coordinator.

// baselineTime is how long an object must be broken to count as that. Its pods may only be starting after a reboot.
const baselineTime = 20 * time.Second

// keyOf identifies an object with its spec, which covers its pods' Secrets and ConfigMaps, and with what an application
// has for its images.
func keyOf(o helm.Object, app *bundle.Application) uint32 {
	text := fmt.Appendln(nil, o.Kind, o.Namespace, o.Name, o.Version)
	for _, image := range imagesOf(o) {
		text = append(text, digestIn(app, image)...)
	}
	return crc32.ChecksumIEEE(text)
}

func isBroken(o helm.Object) bool {
	return o.NotReady != "" || slices.ContainsFunc(o.Pods, func(p helm.Pod) bool { return p.IsFlapping })
}

func (c *Controller) findBroken(ctx context.Context, s *site.Snapshot, o observation, app *bundle.Application) (keys []uint32) {
	for _, chart := range o.charts {
		for _, object := range chart.objects {
			if isBroken(object) || !c.Ports.Unanswered(ctx, s, portsOf(s, object)).IsZero() {
				keys = append(keys, keyOf(object, app))
			}
		}
	}
	return keys[:min(len(keys), rollout.MaxBaseline)]
}

// recordEarlyBaseline keeps the baseline current until the first node reboots into a bundle's OS.
func (c *Controller) recordEarlyBaseline(ctx context.Context, s *site.Snapshot, o observation) error {
	if !s.Rollout(time.Now()).NeedsEarlyBaseline() {
		return nil
	}
	broken := c.findBroken(ctx, s, o, c.attempt.app)
	if slices.Equal(broken, s.RolloutState.Application.Baseline.Broken) {
		return nil
	}
	return c.commit(ctx, s, rollout.RecordBaseline{Desired: s.RolloutState.DesiredApplication(), Broken: broken})
}

// recordBaseline observes the accepted application, and commits the result.
func (c *Controller) recordBaseline(ctx context.Context, s *site.Snapshot) error {
	a := &c.attempt
	d := rollout.RecordBaseline{Desired: s.RolloutState.DesiredApplication()}
	good, err := c.Bundles.Load(s.RolloutState.Application.Good.Digest)
	if err != nil { // this node may never get it
		good = a.app
	}
	o, err := c.observe(ctx, s, c.charts(good, nil))
	if err != nil {
		return err
	}
	d.Broken = c.findBroken(ctx, s, o, good)
	a.brokenFor += o.elapsed
	if len(d.Broken) > 0 && a.brokenFor < baselineTime {
		return nil
	}
	a.pause()
	return c.commit(ctx, s, d)
}

// withoutBaseline removes the objects from an observation that say nothing about the change.
func (c *Controller) withoutBaseline(s *site.Snapshot, o observation, releases map[helm.ID]helm.Release) observation {
	if s.RolloutState.Application.IsRepair {
		return o
	}
	a := &c.attempt
	wasBroken := func(object helm.Object) bool {
		return slices.Contains(s.RolloutState.Application.Baseline.Broken, keyOf(object, a.app))
	}
	isStillBroken := func(object helm.Object) bool { return wasBroken(object) && isBroken(object) }
	for i, chart := range o.charts {
		// A change to its pods changes a Service too. So a changed chart must answer, unless broken pods remain.
		isChanged := a.goal.isTrial() && releases[chart.id].Cause == a.goal.cause()
		mustAnswer := isChanged && !slices.ContainsFunc(chart.objects, isStillBroken)
		o.charts[i].objects = slices.DeleteFunc(chart.objects, func(object helm.Object) bool {
			isRequired := mustAnswer && len(object.Pods) == 0
			return wasBroken(object) && !isRequired
		})
	}
	return o
}

// probePorts marks the objects as not ready whose published ports do not answer. Until its chart's pods are ready, they
// are the better explanation.
func (c *Controller) probePorts(ctx context.Context, s *site.Snapshot, o observation) observation {
	for _, chart := range o.charts {
		if !chart.isReady() {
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
