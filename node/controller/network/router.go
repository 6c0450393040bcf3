package network

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/network/iface"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/vpn"
)

// routerProbeInterval is the time between two probes. A probe is one ARP request while the router answers.
const routerProbeInterval = time.Minute

// RouterMonitor remembers whether the machine's default router answers, for the trial of the next image. It also tells
// other nodes when the router stops answering, so that their trials can wait for it.
type RouterMonitor struct {
	// Path is a file with the last result of [RouterMonitor.Find]. It does not change while an image is on trial.
	Path string
	// Probe is as [iface.ProbeRouter].
	Probe func(context.Context, vpn.Family) error

	// Only Reconcile uses these fields.
	lastProbe time.Time
	expected  vpn.Family // the best that Find has returned
}

// Reconcile implements [controller.Reconciler].
func (r *RouterMonitor) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if own, isKnown := s.Facts(s.Self); !isKnown || hasImageOnTrial(own) {
		return controller.Result{}, nil
	}
	if wait := routerProbeInterval - time.Since(r.lastProbe); wait > 0 {
		return controller.Result{Next: wait}, nil
	}
	r.lastProbe = time.Now()
	found := r.Find(ctx)
	if ctx.Err() != nil {
		return controller.Result{}, nil // the reboot into a new image may have interrupted the probe
	}
	recorded := r.recorded()
	r.expected = cmp.Or(r.expected, recorded)
	if r.expected == "" || found == vpn.IPv4 {
		r.expected = found
	}
	isLost := found != r.expected
	result := controller.Result{Facts: func(f *site.Facts) { f.RouterLost = isLost }}
	if found != recorded {
		if err := durable.WriteFile(r.Path, []byte(found), 0o600); err != nil {
			return result, fmt.Errorf("save the router's status: %w", err)
		}
	}
	return result, nil
}

func (r *RouterMonitor) recorded() vpn.Family {
	text, _ := os.ReadFile(r.Path)
	if family := vpn.Family(text); slices.Contains(vpn.Families, family) {
		return family
	}
	return "" // no router, or the file is missing or damaged
}

// Find returns the address family whose default router answers, or "". It prefers IPv4, which pods use, so that an IPv6
// router cannot hide a wrong IPv4 gateway.
func (r *RouterMonitor) Find(ctx context.Context) vpn.Family {
	for _, family := range vpn.Families {
		if r.Probe(ctx, family) == nil {
			return family
		}
	}
	return ""
}

// Check returns an error if the machine has lost its default router. before is what [RouterMonitor.Find] returned before
// a change. A new uplink that has no router to ask is no loss.
func (r *RouterMonitor) Check(ctx context.Context, before vpn.Family) error {
	if before == "" {
		return nil
	}
	if err := r.Probe(ctx, before); !errors.Is(err, iface.ErrNotEthernet) {
		return err
	}
	return nil
}

// CheckImage is [RouterMonitor.Check] for the image on trial. It returns nil if there is none.
func (r *RouterMonitor) CheckImage(ctx context.Context, s *site.Snapshot) error {
	if own, _ := s.Facts(s.Self); !hasImageOnTrial(own) {
		return nil
	}
	return r.Check(ctx, r.recorded())
}

// IsRouterOutage reports whether the unchanged nodes on this node's LAN have lost their router.
func IsRouterOutage(s *site.Snapshot) bool { return haveLostRouter(peersOnLAN(s)) }

// haveLostRouter ignores the peers that have a change on trial, because the change may be the cause.
func haveLostRouter(peers []lanPeer) bool {
	peers = slices.DeleteFunc(peers, func(p lanPeer) bool { return hasImageOnTrial(p.Facts) || p.Configuration.Pending != "" })
	_, isUp := workingPeer(peers, func(p lanPeer) bool { return !p.RouterLost })
	return len(peers) > 0 && !isUp
}

func hasImageOnTrial(f site.Facts) bool { return f.Slot != "" && f.Verdict != api.VerdictGood }
