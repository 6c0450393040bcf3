package application

import (
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/bundle/helm"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// unanswered returns why one of the ports fails.
func (c *Controller) unanswered(ctx context.Context, s *site.Snapshot, ports ...netprobe.Port) (problem condition.Condition) {
	for _, r := range c.Requester.Send(ctx, s, ports) {
		problem = condition.First(problem, r.Problem)
	}
	return problem
}

// A verdict requires every object, except those that did not work before the trial and that it has not changed. They are
// committed before the first change, so they hold for every coordinator.

// baselineTime is how long an object must be broken to count as that. Its pods may only be starting after a reboot.
const baselineTime = 20 * time.Second

// keyOf identifies an object with its spec, which covers its pods' Secrets and ConfigMaps, and with what an application
// has for its images.
func keyOf(o workloads.Object, app *bundle.Application) uint32 {
	text := fmt.Appendln(nil, o.Kind, o.Namespace, o.Name, o.Version)
	for _, image := range imagesOf(o) {
		text = append(text, digestIn(app, image)...)
	}
	return crc32.ChecksumIEEE(text)
}

func isBroken(o workloads.Object) bool {
	return o.NotReady != "" || slices.ContainsFunc(o.Pods, func(p workloads.Pod) bool { return p.IsFlapping })
}

// nameKeyOf identifies an object in every release.
func nameKeyOf(o workloads.Object) uint32 {
	return crc32.ChecksumIEEE(fmt.Appendln(nil, o.Kind, o.Namespace, o.Name))
}

func (c *Controller) baselineOf(ctx context.Context, s *site.Snapshot, o observation, app *bundle.Application) rollout.RecordBaseline {
	d := rollout.RecordBaseline{Desired: s.RolloutState.DesiredApplication()}
	for _, chart := range o.charts {
		for _, object := range chart.objects {
			if isBroken(object) || !c.unanswered(ctx, s, object.Ports...).IsZero() {
				d.Broken = append(d.Broken, keyOf(object, app))
			} else if len(object.Ports) > 0 {
				d.Answering = append(d.Answering, nameKeyOf(object))
			}
		}
	}
	for _, r := range c.otherRequests(ctx, s, o) {
		if r.Problem.IsZero() && !r.IsUpdating {
			d.Answering = append(d.Answering, r.Version)
		}
	}
	d.Broken = d.Broken[:min(len(d.Broken), rollout.MaxBaseline)]
	d.Answering = d.Answering[:min(len(d.Answering), rollout.MaxBaseline)]
	return d
}

// recordEarlyBaseline keeps the baseline current until the first node reboots into a bundle's OS.
func (c *Controller) recordEarlyBaseline(ctx context.Context, s *site.Snapshot, o observation) error {
	if !s.Rollout(time.Now()).NeedsEarlyBaseline() {
		return nil
	}
	d, recorded := c.baselineOf(ctx, s, o, c.attempt.app), s.RolloutState.Application.Baseline
	if slices.Equal(d.Broken, recorded.Broken) && slices.Equal(d.Answering, recorded.Answering) {
		return nil
	}
	return c.commit(ctx, s, d)
}

// recordBaseline observes the accepted application, and commits the result.
func (c *Controller) recordBaseline(ctx context.Context, s *site.Snapshot) error {
	a := &c.attempt
	good, err := c.Bundles.Load(s.RolloutState.Application.Good.Digest)
	if err != nil { // this node may never get it
		good = a.app
	}
	o, err := c.observe(ctx, s, c.charts(good, nil))
	if err != nil {
		return err
	}
	d := c.baselineOf(ctx, s, o, good)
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
	wasBroken := func(object workloads.Object) bool {
		return slices.Contains(s.RolloutState.Application.Baseline.Broken, keyOf(object, a.app))
	}
	isStillBroken := func(object workloads.Object) bool { return wasBroken(object) && isBroken(object) }
	for i, chart := range o.charts {
		// A change to its pods changes a Service too. So a changed chart must answer, unless broken pods remain.
		isChanged := a.goal.isTrial() && releases[chart.id].Cause == a.goal.cause()
		mustAnswer := isChanged && !slices.ContainsFunc(chart.objects, isStillBroken)
		o.charts[i].objects = slices.DeleteFunc(chart.objects, func(object workloads.Object) bool {
			isRequired := mustAnswer && len(object.Pods) == 0
			return wasBroken(object) && !isRequired
		})
	}
	return o
}

// probePorts marks the objects as not ready whose requests fail. Until its chart's pods are ready, they are the better
// explanation.
func (c *Controller) probePorts(ctx context.Context, s *site.Snapshot, o observation) observation {
	// A pod that is starting, or a node that is away, may be what a request needs.
	isComplete := len(o.unavailable) == 0 && o.isReady()
	answered := s.RolloutState.Application.Baseline.Answering
	for _, r := range c.otherRequests(ctx, s, o) {
		if isComplete && slices.Contains(answered, r.Version) && !r.HasOwnCause() {
			o.regression = condition.First(o.regression, r.Problem)
		}
	}
	for _, chart := range o.charts {
		if !chart.isReady() {
			continue
		}
		for i, object := range chart.objects {
			problem := c.unanswered(ctx, s, object.Ports...)
			if problem.IsZero() {
				continue
			}
			chart.objects[i].NotReady = problem.Clause()
			if isComplete && chart.timeout == 0 && slices.Contains(answered, nameKeyOf(object)) {
				o.regression = objectProblem(chart.name, chart.objects[i])
			}
		}
	}
	return o
}
