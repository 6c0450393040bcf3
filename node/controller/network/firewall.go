package network

import (
	"context"
	"fmt"
	"net/netip"
	"path/filepath"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/network/iface"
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
// on a node whose Kubernetes uses the mesh. Elsewhere the cluster needs the LAN. On Muster's image, it also stops
// every Kubernetes node from routing between LANs.
//
// A failure degrades the site but does not hold K3s back, because that would turn a risk into an outage.
type Firewall struct {
	controller.Env

	Table        FirewallTable
	Trusted      []netip.Prefix // p2p.trusted_networks
	PrivateAPI   bool           // p2p.private_api
	VIPInterface string         // kubevip.interface
	HostOS       bool           // not Muster's image, so the machine may be a router on purpose

	isRemoved  bool
	repairedAt time.Time
}

// firewallRepairMemory is how long a repair is reported.
const firewallRepairMemory = 10 * time.Minute

// Reconcile implements [controller.Reconciler].
func (f *Firewall) Reconcile(_ context.Context, s *site.Snapshot) (controller.Result, error) {
	policy := s.State.Policy
	if s.OnMesh && !policy.Range.IsValid() {
		return controller.Result{}, nil // the rules stay as they are while the policy is unknown
	}
	config := firewall.Config{Trusted: f.Trusted, PrivateAPI: f.PrivateAPI, SeparatesLANs: !f.HostOS}
	hasRules := s.OnMesh || config.SeparatesLANs
	if !hasRules || !policy.Kubernetes || config.TrustsAll() {
		if err := f.remove(); err != nil {
			return controller.Result{}, err
		}
		return controller.Result{Next: controller.DefaultPeriod}, nil // there are no rules to watch
	}
	f.isRemoved = false
	if s.OnMesh {
		networks := policy.KubernetesNetworks()
		config.Pods = networks[0]
		config.Services = networks[1]
		config.Mesh = policy.Range
	}
	bridges, _ := filepath.Glob("/sys/class/net/*/bridge") // the pattern is valid
	for _, path := range bridges {
		config.Bridges = append(config.Bridges, filepath.Base(filepath.Dir(path)))
	}
	local, err := vpn.ExternalAddrs()
	if err != nil {
		return controller.Result{}, fmt.Errorf("read local addresses: %w", err)
	}
	config.Local = append(local, policy.VIP) // so that it works as soon as it moves here
	if policy.VIP.IsValid() {
		config.VIP = policy.VIP
		// Without a link the node forwards nothing to the address, and the other rules must still apply.
		config.VIPLink, _ = iface.FindLink(f.VIPInterface, policy.VIP)
	}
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
