package application

import (
	"context"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// requestDeadline is how long a request that worked before a change may fail while all pods are ready.
const requestDeadline = time.Minute

// failureTimer is the time for which a request has failed, less the time for which it has succeeded since. One success
// does not reset it, because that may come from the replicas that still work.
type failureTimer time.Duration

// advance adds an observation, and reports whether requestDeadline has passed.
func (t *failureTimer) advance(hasFailed bool, elapsed time.Duration) bool {
	if !hasFailed {
		elapsed = -elapsed
	}
	*t = max(0, *t+failureTimer(elapsed))
	return hasFailed && time.Duration(*t) >= requestDeadline
}

// request is a declared request and its outcome.
type request struct {
	workloads.Request
	health.Response
}

// hasOwnCause reports whether a request fails by its certificate or its annotation, or for lack of pods. The rules for
// workloads decide who is to blame for the last.
func (r request) hasOwnCause() bool {
	own := []condition.Code{condition.ServiceCertificateInvalid, condition.ProbeRefused, condition.ServiceWithoutPods}
	return slices.Contains(own, r.Problem.Code)
}

// observe returns the cluster's workloads, and sends its declared requests.
func (t *WorkloadTrial) observe(ctx context.Context, s *site.Snapshot) ([]workloads.Workload, []request, error) {
	listing, cancel := context.WithTimeout(ctx, observationTimeout)
	defer cancel()
	observed, err := t.Cluster.ObserveWorkloads(listing)
	if err != nil {
		return nil, nil, err
	}
	declared, err := t.Cluster.ListRequests(listing)
	return observed, send(ctx, s, t.Requester, declared), err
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

// assessRequest adds a request to the assessment, with the rules of blame for a workload. isExplained means that a
// workload which it may need is starting, waits for a node, or fails on an unchanged one.
func (w *watch) assessRequest(a *rollout.Assessment, c cluster, r request, isExplained bool, elapsed time.Duration) {
	hasFailed := !r.Problem.IsZero()
	if !slices.Contains(c.Baseline, r.Version) {
		if !hasFailed && !r.IsUpdating {
			a.Working = append(a.Working, r.Version)
		}
		return
	}
	var wait string
	switch node := c.blame(r); {
	case !hasFailed:
		w.undecidedFor = 0
		if w.regressed.advance(false, elapsed); w.regressed > 0 {
			wait = "its request has only just succeeded again"
		}
	case node != "" && !isExplained:
		wait = reasonOf(r.Problem)
		if w.regressed.advance(true, elapsed) && a.Failure.IsZero() {
			a.Failure = condition.WorkloadBroken.New("workload", r.Name, "node", node, "reason", wait)
			a.FailedOn = node
		}
	case c.isRestarting: // waiting would only prolong the outage
	default:
		if w.undecidedFor += elapsed; w.undecidedFor >= c.patience {
			return // it leaves the baseline
		}
		wait = reasonOf(r.Problem)
	}
	a.Working = append(a.Working, r.Version)
	if wait != "" {
		a.Wait = condition.First(a.Wait, condition.WaitingForWorkload.New("workload", r.Name, "reason", wait))
	}
}

// blame returns the ID of the changed node that a failed request points to, or "" if it is no evidence against the change.
func (c cluster) blame(r request) string {
	isUnchanged := func(node string) bool { return c.changed[node] == "" || c.starting[node] != "" }
	switch {
	case slices.ContainsFunc(r.FailingOn, isUnchanged):
		return ""
	case len(r.FailingOn) > 0:
		return c.changed[r.FailingOn[0]]
	case len(c.away) > 0, r.hasOwnCause():
		return ""
	}
	return first(c.changed) // the change may have broken the way to the pods
}
