package checks

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/node/controller/vip"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// PortSource knows the application's ports; *Monitor implements it.
type PortSource interface{ Ports() []netprobe.Port }

// apiPort shows whether the virtual IP answers at all. A refusal will do, so it also serves without Kubernetes.
var apiPort = netprobe.Port{Name: "the Kubernetes API", Number: 6443}

// VIP passes if the virtual IP answers on its LAN, also on every port that the application publishes, and if its
// holder sees no real client go without an answer.
type VIP struct {
	Application PortSource
	// Interface is the configured link for the address, or "".
	Interface string

	clients clientMonitor
}

// Probe implements [Probe].
func (p *VIP) Probe(ctx context.Context, s *site.Snapshot) health.Result {
	r := p.probeAddress(ctx, s)
	if r.State != api.CheckPassing || vip.Holder(s) != s.Self {
		p.clients.stop() // requests during a known outage must not prolong it
		return r
	}
	return health.ResultOf(p.clients.check(s, p.Interface, p.Application.Ports())...)
}

// Stop ends the capture of the clients' handshakes.
func (p *VIP) Stop() { p.clients.stop() }

func (p *VIP) probeAddress(ctx context.Context, s *site.Snapshot) health.Result {
	address := s.State.Policy.VIP
	if !address.IsValid() || !probesVIP(s) {
		return health.NotApplicable()
	}
	if problem := vip.Problem(s); !problem.IsZero() {
		return health.ResultOf(problem)
	}
	if vip.Holder(s) != s.Self && !isOnLAN(s, s.Self, address) {
		return health.NotApplicable()
	}
	if err := pingVIP(ctx, address); err != nil {
		return health.ResultOf(condition.VIPNotAnswering.New("service", apiPort, "error", err))
	}
	return health.ResultOf(probePublished(ctx, address, p.Application.Ports())...)
}

func pingVIP(ctx context.Context, address netip.Addr) error {
	if err := netprobe.Host.Probe(ctx, address, apiPort); !errors.Is(err, syscall.ECONNREFUSED) {
		return err
	}
	return nil
}

func probesVIP(s *site.Snapshot) bool {
	return s.IsMaster() || s.Self == probingWorker(s)
}

// probingWorker returns the worker that probes the address of a sole master, or "".
func probingWorker(s *site.Snapshot) roles.NodeID {
	if len(s.State.Masters()) > 1 {
		return ""
	}
	for _, m := range s.State.ActiveMembers() {
		if !s.State.Roles[m.ID].IsMaster() && isOnLAN(s, m.ID, s.State.Policy.VIP) {
			return m.ID
		}
	}
	return ""
}

func isOnLAN(s *site.Snapshot, id roles.NodeID, address netip.Addr) bool {
	f, _ := s.LiveFacts(id)
	return slices.ContainsFunc(f.LANs, func(lan netip.Prefix) bool { return lan.Contains(address) })
}

// requestsPerProbe is how many connections one probe makes to a published port. They reach different replicas. With only
// one, the retries of a probe would soon succeed while a dead replica fails every other client.
const requestsPerProbe = 6

// probePublished returns a condition for each port, which is zero unless it is published and fails a request.
func probePublished(ctx context.Context, address netip.Addr, ports []netprobe.Port) condition.List {
	causes := make(condition.List, len(ports))
	var probes sync.WaitGroup
	for i, port := range ports {
		if !port.IsPublished() {
			continue
		}
		probes.Go(func() {
			switch err := probeReplicas(ctx, address, port); {
			case isErrorResponse(err):
				causes[i] = condition.ServiceFailing.New("service", port, "error", err)
			case err != nil:
				causes[i] = condition.VIPNotAnswering.New("service", port, "error", err)
			}
		})
	}
	probes.Wait()
	return causes
}

// isErrorResponse reports whether a failed probe got a response, which shows that the network works.
func isErrorResponse(err error) bool {
	return errors.Is(err, netprobe.ErrUnavailable) || errors.Is(err, netprobe.ErrAmbiguous)
}

// probeReplicas sends requestsPerProbe requests, or fewer to a slow server, and returns a failure. An ambiguous response
// is one only beside a better response. [Services] notices when all responses become ambiguous.
func probeReplicas(ctx context.Context, address netip.Addr, port netprobe.Port) error {
	var ambiguous error
	hasSucceeded := false
	start := time.Now()
	for sent := 0; sent < requestsPerProbe && time.Since(start) < netprobe.Timeout; sent++ {
		switch err := netprobe.Host.Probe(ctx, address, port); {
		case err == nil:
			hasSucceeded = true
		case errors.Is(err, netprobe.ErrAmbiguous):
			ambiguous = err
		default:
			return err
		}
	}
	if hasSucceeded {
		return ambiguous
	}
	return nil
}

// Pods probes from the pods on this node; k3s.LocalPods implements it.
type Pods interface {
	Namespaces() []netprobe.Namespace
	UnwritableVolumes() condition.List
}

// maxProbingPods limits the pods from which one port is tried. Each attempt can take [netprobe.Timeout].
const maxProbingPods = 3

// Services passes while the pods on this node can write to their volumes, and reach each of the application's ports that
// they have reached before. A port that never answered is no failure: charts declare unused ones, and a NetworkPolicy
// may close any.
//
// The holder of the virtual IP also tries the published ports from its pods. Their packets are forwarded like a
// client's, which its own are not, and a site of one node has no other vantage point.
type Services struct {
	Application PortSource
	Pods        Pods

	release string // to which history applies
	history map[netprobe.Port]portHistory
}

// portHistory is how well a port has answered.
type portHistory struct {
	reachedBy    netprobe.Namespace // the last pod that reached it
	hasSucceeded bool               // with a response that was not ambiguous
}

// Probe implements [Probe].
func (p *Services) Probe(ctx context.Context, s *site.Snapshot) health.Result {
	app := s.RolloutState.Application
	if release := fmt.Sprint(app.Mode, app.Attempt, s.Configuration.Target, s.Configuration.LastGood); release != p.release {
		p.release = release
		p.history = nil
	}
	if volumes := p.Pods.UnwritableVolumes(); len(volumes) > 0 {
		return health.ResultOf(volumes...)
	}
	ports := p.Application.Ports()
	if len(ports) == 0 {
		return health.NotApplicable()
	}
	pods := p.Pods.Namespaces()
	history := make([]portHistory, len(ports))
	causes := make(condition.List, len(ports))
	var probes sync.WaitGroup
	for i, port := range ports {
		address := port.ClusterIP
		if port.IsPublished() && vip.Holder(s) == s.Self {
			address = s.State.Policy.VIP
		}
		if address.IsValid() {
			probes.Go(func() { history[i], causes[i] = p.probePort(ctx, pods, address, port) })
		}
	}
	probes.Wait()
	p.history = map[netprobe.Port]portHistory{}
	for i, port := range ports {
		p.history[port] = history[i]
	}
	return health.ResultOf(causes...)
}

// probePort returns a port's new history. It returns a condition if the port's response has become ambiguous, or if the
// pod that last reached it still runs and none reaches it now.
func (p *Services) probePort(
	ctx context.Context, pods []netprobe.Namespace, address netip.Addr, port netprobe.Port,
) (portHistory, condition.Condition) {
	before := p.history[port]
	last := slices.Index(pods, before.reachedBy)
	var err error
	for i := range min(len(pods), maxProbingPods) {
		pod := pods[(max(last, 0)+i)%len(pods)]
		err = pod.Probe(ctx, address, port)
		isUsualError := errors.Is(err, netprobe.ErrAmbiguous) && !before.hasSucceeded
		if err == nil || isUsualError {
			return portHistory{reachedBy: pod, hasSucceeded: err == nil}, condition.Condition{}
		}
	}
	if last < 0 && !errors.Is(err, netprobe.ErrAmbiguous) {
		return portHistory{hasSucceeded: before.hasSucceeded}, condition.Condition{}
	}
	if isErrorResponse(err) {
		return before, condition.ServiceFailing.New("service", port, "error", err)
	}
	return before, condition.ServiceUnreachable.New("service", port, "error", err)
}
