package config

import (
	"cmp"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/internal/imageref"
)

// maxExternalAddrs limits the external addresses that a node publishes.
const maxExternalAddrs = 8

// ipv4Pattern matches an IPv4 address, with the prefix length if it is a CIDR.
var ipv4Pattern = regexp.MustCompile(`\b\d{1,3}(\.\d{1,3}){3}(/\d{1,2}\b)?`)

// ExternalHosts returns the sorted names and addresses of the servers outside the site that this machine must reach:
// proxies, the datastore, the witness, relays, bootstrap peers, and the hosts of k3s.url, config_url, upgrade.follow
// and upgrade.release.
func (c *Config) ExternalHosts() (all []string) {
	endpoints := append(slices.Clone(c.P2P.Bootstrap), c.P2P.Auto.HA.ExternalDB.Reveal(), c.P2P.Witness)
	scheme, name, _ := imageref.Split(cmp.Or(c.Upgrade.Release, c.Upgrade.Follow))
	if registry, _, _ := strings.Cut(name, "/"); scheme == imageref.Registry && name != FollowSiteResource {
		endpoints = append(endpoints, registry)
	}
	endpoints = append(endpoints, c.P2P.Relays...)
	for _, text := range []string{c.ConfigURL, c.K3s.URL} {
		if u, err := url.Parse(text); err == nil {
			endpoints = append(endpoints, u.Host)
		}
	}
	for _, env := range []Env{c.K3s.Env, c.K3sAgent.Env} {
		for name, value := range env {
			name = strings.TrimPrefix(strings.ToUpper(name), "CONTAINERD_")
			if name == "HTTP_PROXY" || name == "HTTPS_PROXY" {
				endpoints = append(endpoints, value)
			}
		}
	}
	for _, endpoint := range endpoints {
		all = append(all, hostsOf(endpoint)...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// hostsOf returns the hosts in a comma-separated list of [SCHEME://][CREDENTIALS@]HOST[:PORT][/PATH], where MySQL
// writes tcp(HOST:PORT). It never returns a part of the credentials, which may contain any character.
func hostsOf(endpoints string) (all []string) {
	for endpoint := range strings.SplitSeq(endpoints[strings.LastIndexByte(endpoints, '@')+1:], ",") {
		if _, rest, found := strings.Cut(endpoint, "://"); found {
			endpoint = rest
		}
		host := strings.TrimPrefix(endpoint, "tcp(")
		if end := strings.IndexAny(host, ":/?)["); end >= 0 {
			host = host[:end]
		}
		if host != "" {
			all = append(all, host)
		}
		if strings.Contains(endpoint, "?") { // the rest is a query
			break
		}
	}
	return all
}

// ExternalAddrs returns those of [Config.ExternalHosts] that are IPv4 addresses.
func (c *Config) ExternalAddrs() (all []netip.Addr) {
	for _, host := range c.ExternalHosts() {
		if ip, err := netip.ParseAddr(host); err == nil {
			all = append(all, ip)
		}
	}
	return all[:min(len(all), maxExternalAddrs)]
}

// MentionedAddrs returns the IPv4 addresses anywhere in the configuration, such as a registry mirror's in write_files.
// It omits CIDRs, with which a firewall rule or NO_PROXY may refer to the mesh itself.
func (c *Config) MentionedAddrs() []netip.Addr { return addrsIn(c.root) }

func addrsIn(n *tree.Node) (all []netip.Addr) {
	if n == nil {
		return nil
	}
	for _, found := range ipv4Pattern.FindAllString(n.Text, -1) {
		if ip, err := netip.ParseAddr(found); err == nil {
			all = append(all, ip)
		}
	}
	for _, e := range n.Entries {
		all = append(all, addrsIn(e.Value)...)
	}
	for _, item := range n.Items {
		all = append(all, addrsIn(item)...)
	}
	return all
}
