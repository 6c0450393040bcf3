package network

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/vpn"
	"github.com/muster-edge/muster/vpn/firewall"
)

// FirewallTable holds the firewall's rules; *firewall.Table implements it.
type FirewallTable interface {
	Apply(firewall.Config) (repaired bool, err error)
	Remove() error
}

// Firewall keeps the LAN out of the pod, Service and mesh ranges, and restores rules that were changed. It does so only
// on a node whose Kubernetes uses the mesh. Elsewhere the cluster needs the LAN.
//
// A failure degrades the site but does not hold K3s back, because that would turn a risk into an outage.
type Firewall struct {
	controller.Env

	Table   FirewallTable
	Trusted []netip.Prefix // p2p.trusted_networks

	isRemoved  bool
	repairedAt time.Time
}

// firewallRepairMemory is how long a repair is reported.
const firewallRepairMemory = 10 * time.Minute

// Reconcile implements [controller.Reconciler].
func (f *Firewall) Reconcile(_ context.Context, s *site.Snapshot) (controller.Result, error) {
	policy := s.State.Policy
	if !policy.Range.IsValid() {
		return controller.Result{}, nil // the rules stay as they are while the policy is unknown
	}
	networks := policy.KubernetesNetworks()
	config := firewall.Config{Pods: networks[0], Services: networks[1], Mesh: policy.Range, Trusted: f.Trusted}
	if !s.OnMesh || !policy.Kubernetes || config.TrustsAll() {
		if err := f.remove(); err != nil {
			return controller.Result{}, err
		}
		return controller.Result{Next: controller.DefaultPeriod}, nil // there are no rules to watch
	}
	f.isRemoved = false
	local, err := vpn.ExternalAddrs()
	if err != nil {
		return controller.Result{}, fmt.Errorf("read local addresses: %w", err)
	}
	config.Local = append(local, policy.VIP) // so that it works as soon as it moves here
	for _, id := range s.State.Masters() {
		if address, assigned := s.State.Addresses[id]; assigned {
			config.Masters = append(config.Masters, address)
		}
	}
	repaired, err := f.Table.Apply(config)
	if err != nil {
		first, _, _ := strings.Cut(err.Error(), "\n") // there is a line for each refused rule
		return controller.Result{Conditions: condition.FirewallFailed.New("error", first).List()}, nil
	}
	if repaired {
		f.Log.Warn("restored the firewall, which another program had changed")
		f.repairedAt = time.Now()
	}
	if time.Since(f.repairedAt) < firewallRepairMemory {
		return controller.Result{Conditions: condition.FirewallRestored.New().List()}, nil
	}
	return controller.Result{}, nil
}

func (f *Firewall) remove() (err error) {
	if !f.isRemoved {
		err = f.Table.Remove()
		f.isRemoved = err == nil
	}
	return err
}
