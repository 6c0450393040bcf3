package roles

import (
	"net/netip"
	"slices"
)

// defaultPodCIDR and defaultServiceCIDR are K3s's (docs.k3s.io/cli/server#networking).
var (
	defaultPodCIDR     = netip.MustParsePrefix("10.42.0.0/16")
	defaultServiceCIDR = netip.MustParsePrefix("10.43.0.0/16")
)

// KubernetesNetworks are those of pods and services, K3s's defaults where the policy has none.
func (p Policy) KubernetesNetworks() []netip.Prefix {
	if !p.Pods.IsValid() {
		p.Pods = defaultPodCIDR
	}
	if !p.Services.IsValid() {
		p.Services = defaultServiceCIDR
	}
	return []netip.Prefix{p.Pods, p.Services}
}

// IsKubernetesAddr tells the addresses that are pods' or services' where there is a cluster: nothing else
// can be reached there.
func (p Policy) IsKubernetesAddr(address netip.Addr) bool {
	return p.Kubernetes &&
		slices.ContainsFunc(p.KubernetesNetworks(), func(n netip.Prefix) bool { return n.Contains(address) })
}

// FindNetworkConflict names the setting of K3s's whose network has one of the addresses, and that network: the machine with that
// address would lose its connections once K3s runs. The flag is empty when there is none.
func (p Policy) FindNetworkConflict(addresses []netip.Addr) (address netip.Addr, flag string, network netip.Prefix) {
	if !p.Kubernetes {
		return netip.Addr{}, "", netip.Prefix{}
	}
	for i, network := range p.KubernetesNetworks() {
		if at := slices.IndexFunc(addresses, network.Contains); at >= 0 {
			return addresses[at], []string{"--cluster-cidr", "--service-cidr"}[i], network
		}
	}
	return netip.Addr{}, "", netip.Prefix{}
}
