package checks

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"syscall"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/node/controller/vip"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// apiPort shows whether the virtual IP answers at all. A refusal will do, so it also serves without Kubernetes.
var apiPort = netprobe.Port{Name: "the Kubernetes API", Number: 6443}

// VIP passes if the virtual IP answers on its LAN, and if its holder sees no real client go without an answer.
type VIP struct {
	Application interface{ WorkingPorts() []netprobe.Port }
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
	return health.ResultOf(p.clients.check(s, p.Interface, p.Application.WorkingPorts())...)
}

// Stop ends the capture of the clients' handshakes.
func (p *VIP) Stop() { p.clients.stop() }

func (p *VIP) probeAddress(ctx context.Context, s *site.Snapshot) health.Result {
	address := s.State.Policy.VIP
	if !address.IsValid() || !actsAsClient(s) {
		return health.NotApplicable()
	}
	if problem := vip.Problem(s); !problem.IsZero() {
		return health.ResultOf(problem)
	}
	if !reachesVIP(s) {
		return health.NotApplicable()
	}
	if err := pingVIP(ctx, address); err != nil {
		return health.ResultOf(condition.VIPNotAnswering.New("service", apiPort, "error", err))
	}
	return health.ResultOf()
}

func pingVIP(ctx context.Context, address netip.Addr) error {
	if _, err := netprobe.Host.Probe(ctx, address, apiPort); !errors.Is(err, syscall.ECONNREFUSED) {
		return err
	}
	return nil
}

func reachesVIP(s *site.Snapshot) bool {
	address := s.State.Policy.VIP
	return address.IsValid() && (vip.Holder(s) == s.Self || isOnLAN(s, s.Self, address))
}

// actsAsClient reports whether this node probes the virtual IP and the application from outside.
func actsAsClient(s *site.Snapshot) bool {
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
