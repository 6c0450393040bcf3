package checks

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/node/controller/vip"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// Pods probes from the pods on this node; k3s.LocalPods implements it.
type Pods interface {
	Namespaces() []netprobe.Namespace
	UnwritableVolumes() condition.List
}

// maxProbingPods limits the pods from which one port is tried. Each attempt can take [netprobe.Timeout].
const maxProbingPods = 3

// Services passes while the declared requests succeed, and a bundle's ports answer.
//
// With a bundle, the pods on this node must also be able to write to their volumes. They must reach each port that they
// have reached before. A port that never answered them is no failure, because a NetworkPolicy may close it.
//
// The holder of the virtual IP also tries a bundle's published ports from its pods. Their packets are forwarded like a
// client's, which its own are not, and a site of one node has no other vantage point.
type Services struct {
	Application interface {
		// Ports returns the bundle's ports, and Requests the cluster's declared requests as they are now.
		Ports() []netprobe.Port
		Requests(context.Context, *site.Snapshot) ([]netprobe.Port, error)
	}
	Requester Requester
	Pods      Pods

	emptyAt   time.Time                     // when there was last nothing to probe
	release   string                        // to which reachedBy applies
	reachedBy map[string]netprobe.Namespace // the last pod that reached a port
}

// Probe implements [Probe]. A result that passes may have warnings as its causes.
func (p *Services) Probe(ctx context.Context, s *site.Snapshot) health.Result {
	app := s.RolloutState.Application
	if release := fmt.Sprint(app.Mode, app.Attempt, s.Configuration.Target, s.Configuration.LastGood); release != p.release {
		p.release = release
		p.reachedBy = nil
	}
	if app.Mode != rollout.ModeNone {
		if volumes := p.Pods.UnwritableVolumes(); len(volumes) > 0 {
			return health.ResultOf(volumes...)
		}
	}
	declared, err := p.Application.Requests(ctx, s)
	if err != nil {
		return health.Result{}
	}
	ofBundle := p.Application.Ports()
	ports := slices.Clone(declared)
	for _, port := range ofBundle {
		if !slices.ContainsFunc(declared, func(d netprobe.Port) bool { return keyOf(d) == keyOf(port) }) {
			ports = append(ports, port)
		}
	}
	if len(ports) == 0 {
		if own, _ := s.Facts(s.Self); own.Ready {
			p.emptyAt = time.Now()
		}
		return health.NotApplicable()
	}
	var fromPods, problems, warnings condition.List
	var probing sync.WaitGroup
	probing.Go(func() { fromPods = p.probeFromPods(ctx, s, ofBundle) })
	if actsAsClient(s) {
		for _, response := range p.Requester.Send(ctx, s, ports) {
			problems = append(problems, response.Problem.List()...)
			warnings = append(warnings, response.Warning.List()...)
		}
	}
	probing.Wait()
	// A report has room for only the first few causes, and the root cause must be among them.
	problems = append(problems, fromPods...)
	slices.SortStableFunc(problems, condition.ByLayer)
	switch r := health.ResultOf(problems...); {
	case r.State.IsOK():
		p.emptyAt = time.Time{}
		return health.Result{State: api.CheckPassing, Causes: warnings}
	case len(ofBundle) == 0 && time.Since(p.emptyAt) < health.SuccessLifetime:
		return health.NotApplicable() // its pods may be starting, and there is no earlier success to cover that
	default:
		return r
	}
}

func keyOf(p netprobe.Port) string { return fmt.Sprint(p, p.ClusterIP, p.Host) }

// probeFromPods returns a condition for each port that no pod reaches, although the one that last did still runs.
func (p *Services) probeFromPods(ctx context.Context, s *site.Snapshot, ports []netprobe.Port) (causes condition.List) {
	type outcome struct {
		reachedBy netprobe.Namespace
		cause     condition.Condition
	}
	pods := p.Pods.Namespaces()
	outcomes := inParallel(ports, func(port netprobe.Port) outcome {
		address := addressOf(s, port)
		if !address.IsValid() || (port.IsPublished() && vip.Holder(s) != s.Self) {
			return outcome{}
		}
		last := slices.Index(pods, p.reachedBy[keyOf(port)])
		var err error
		for i := range min(len(pods), maxProbingPods) {
			pod := pods[(max(last, 0)+i)%len(pods)]
			_, err = pod.Probe(ctx, address, port)
			if err == nil || errors.Is(err, netprobe.ErrStatus) || errors.Is(err, netprobe.ErrCertificate) {
				return outcome{reachedBy: pod}
			}
		}
		if last < 0 {
			return outcome{}
		}
		return outcome{pods[last], condition.ServiceUnreachable.New("service", port, "error", err)}
	})
	p.reachedBy = map[string]netprobe.Namespace{}
	for i, o := range outcomes {
		p.reachedBy[keyOf(ports[i])] = o.reachedBy
		causes = append(causes, o.cause.List()...)
	}
	return causes
}
