package datasource

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/config"
)

// nic holds the settings of one network interface, for systemd-networkd.
type nic struct {
	mac, name string
	dhcp      string // yes, ipv4, ipv6 or no
	addresses []string
	gateways  []string
	routes    []route
	dns       []string
	domains   []string
	mtu       int
}

type route struct{ to, via string }

// stringList is a YAML list that may also be written as a scalar.
type stringList []string

func (l *stringList) UnmarshalYAML(n *yaml.Node) error {
	if n.Kind == yaml.ScalarNode {
		*l = strings.Fields(strings.ReplaceAll(n.Value, ",", " "))
		return nil
	}
	return n.Decode((*[]string)(l))
}

// networkConfigV1 is cloud-init's native format, which Proxmox generates.
type networkConfigV1 struct {
	Config []struct {
		Type    string
		Name    string
		MAC     string `yaml:"mac_address"`
		MTU     int
		Address stringList // of a nameserver
		Search  stringList
		Subnets []struct {
			Type, Address, Netmask, Gateway string
			DNS                             stringList `yaml:"dns_nameservers"`
			Search                          stringList `yaml:"dns_search"`
			Routes                          []struct{ Network, Destination, Netmask, Gateway string }
		}
	}
}

// networkConfigV2 is the netplan format.
type networkConfigV2 struct {
	Ethernets map[string]struct {
		Match        struct{ MACAddress, Name string }
		DHCP4, DHCP6 bool
		Addresses    []string
		Gateway4     string
		Gateway6     string
		Nameservers  struct{ Addresses, Search stringList }
		Routes       []struct{ To, Via string }
		MTU          int
	}
	Bonds, Bridges, VLANs, WiFis, Tunnels, VRFs map[string]any
}

// convertNetworkConfig turns a network-config into a cloud-config that writes systemd-networkd's files.
func convertNetworkConfig(text []byte) ([]byte, error) {
	var whole struct {
		Network map[string]any
		Version int
	}
	if err := yaml.Unmarshal(text, &whole); err != nil {
		return nil, errors.New("not valid YAML")
	}
	if whole.Network != nil { // netplan files have this top-level key
		below, err := yaml.Marshal(whole.Network)
		if err != nil {
			return nil, err
		}
		return convertNetworkConfig(below)
	}
	var nics []nic
	var err error
	switch whole.Version {
	case 1:
		nics, err = parseV1(text)
	case 2:
		nics, err = parseV2(text)
	default:
		return nil, errors.New("version must be 1 or 2")
	}
	if err != nil || len(nics) == 0 {
		return nil, err
	}
	type file struct {
		Path, Content string
		Permissions   int
	}
	var files []file
	for i, c := range nics {
		unit, err := c.networkdUnit()
		if err != nil {
			return nil, err
		}
		// The name sorts before the image's default file, which enables DHCP.
		files = append(files, file{fmt.Sprintf("/etc/systemd/network/10-medium-%d.network", i+1), unit, 0o644})
	}
	steps := map[string]any{"stages": map[string]any{"initramfs": []any{map[string]any{"name": "network", "files": files}}}}
	stage, err := yaml.Marshal(steps)
	return append([]byte(config.Headers[0]+"\n"), stage...), err
}

func parseV1(text []byte) (nics []nic, err error) {
	var parsed networkConfigV1
	if yaml.Unmarshal(text, &parsed) != nil {
		return nil, errors.New("does not match the version 1 format")
	}
	var dns, search []string
	for _, item := range parsed.Config {
		switch item.Type {
		case "physical":
		case "nameserver":
			dns, search = append(dns, item.Address...), append(search, item.Search...)
			continue
		default:
			return nil, fmt.Errorf("unsupported type %.20q; only physical interfaces are supported", item.Type)
		}
		c := nic{mac: item.MAC, name: item.Name, dhcp: "no", mtu: item.MTU}
		for _, s := range item.Subnets {
			switch s.Type {
			case "dhcp", "dhcp4":
				c.dhcp = addDHCPFamily(c.dhcp, "ipv4")
			case "dhcp6", "ipv6_dhcpv6-stateful":
				c.dhcp = addDHCPFamily(c.dhcp, "ipv6")
			case "static", "static6":
				address, err := toCIDR(s.Address, s.Netmask)
				if err != nil {
					return nil, err
				}
				c.addresses = append(c.addresses, address)
			}
			if s.Gateway != "" {
				c.gateways = append(c.gateways, s.Gateway)
			}
			for _, r := range s.Routes {
				to, err := toCIDR(r.Network+r.Destination, r.Netmask)
				if err != nil {
					return nil, err
				}
				c.routes = append(c.routes, route{to, r.Gateway})
			}
			c.dns, c.domains = append(c.dns, s.DNS...), append(c.domains, s.Search...)
		}
		nics = append(nics, c)
	}
	for i := range nics {
		nics[i].dns, nics[i].domains = append(nics[i].dns, dns...), append(nics[i].domains, search...)
	}
	return nics, nil
}

func parseV2(text []byte) (nics []nic, err error) {
	var parsed networkConfigV2
	if yaml.Unmarshal(text, &parsed) != nil {
		return nil, errors.New("does not match the version 2 format")
	}
	for _, other := range []map[string]any{parsed.Bonds, parsed.Bridges, parsed.VLANs, parsed.WiFis, parsed.Tunnels, parsed.VRFs} {
		if len(other) > 0 {
			return nil, errors.New("unsupported device type; only ethernets are supported")
		}
	}
	for id, e := range parsed.Ethernets {
		c := nic{
			mac: e.Match.MACAddress, name: e.Match.Name, dhcp: "no", addresses: e.Addresses, mtu: e.MTU,
			dns: e.Nameservers.Addresses, domains: e.Nameservers.Search,
		}
		if c.mac == "" && c.name == "" {
			c.name = id
		}
		if e.DHCP4 {
			c.dhcp = addDHCPFamily(c.dhcp, "ipv4")
		}
		if e.DHCP6 {
			c.dhcp = addDHCPFamily(c.dhcp, "ipv6")
		}
		for _, gateway := range []string{e.Gateway4, e.Gateway6} {
			if gateway != "" {
				c.gateways = append(c.gateways, gateway)
			}
		}
		for _, r := range e.Routes {
			if r.To == "default" {
				c.gateways = append(c.gateways, r.Via)
			} else {
				c.routes = append(c.routes, route{r.To, r.Via})
			}
		}
		nics = append(nics, c)
	}
	slices.SortFunc(nics, func(a, b nic) int { return strings.Compare(a.mac+a.name, b.mac+b.name) })
	return nics, nil
}

func addDHCPFamily(dhcp, family string) string {
	if dhcp == "no" || dhcp == family {
		return family
	}
	return "yes"
}

// toCIDR returns an address in CIDR notation. The prefix may be part of address, or be given by mask.
func toCIDR(address, mask string) (string, error) {
	if strings.Contains(address, "/") {
		return address, nil
	}
	if m := net.ParseIP(mask).To4(); m != nil {
		length, bits := net.IPMask(m).Size()
		if bits == 0 {
			return "", fmt.Errorf("invalid netmask %.40q", mask)
		}
		return fmt.Sprintf("%s/%d", address, length), nil
	}
	if mask != "" { // a prefix length
		return address + "/" + mask, nil
	}
	return "", fmt.Errorf("address %.40q has no netmask", address)
}

// networkdUnit returns the systemd-networkd file for the interface. It validates every value, because a newline could
// inject a setting, and yip would evaluate a template.
func (c nic) networkdUnit() (string, error) {
	var text strings.Builder
	var firstErr error
	word := func(s string) bool {
		return !strings.ContainsFunc(s, func(r rune) bool { return r <= ' ' || r == '{' })
	}
	line := func(key, value string, valid func(string) bool) {
		if value == "" {
			return
		}
		isValid := word(value) && valid(value) // the zone of an IPv6 address may be any text
		if !isValid && firstErr == nil {
			firstErr = fmt.Errorf("%.40q is not a valid %s", value, key)
		}
		fmt.Fprintf(&text, "%s=%s\n", key, value)
	}
	address := func(s string) bool { _, err := netip.ParseAddr(s); return err == nil }
	prefix := func(s string) bool { _, err := netip.ParsePrefix(s); return err == nil }
	text.WriteString("[Match]\n")
	if c.mac != "" {
		line("MACAddress", c.mac, word)
	} else {
		line("Name", c.name, word)
	}
	if c.mtu > 0 {
		fmt.Fprintf(&text, "[Link]\nMTUBytes=%d\n", c.mtu)
	}
	fmt.Fprintf(&text, "[Network]\nDHCP=%s\n", c.dhcp)
	for _, a := range c.addresses {
		line("Address", a, prefix)
	}
	for _, a := range c.gateways {
		line("Gateway", a, address)
	}
	for _, a := range c.dns {
		line("DNS", a, address)
	}
	for _, d := range c.domains {
		line("Domains", d, word)
	}
	for _, r := range c.routes {
		text.WriteString("[Route]\n")
		line("Destination", r.to, prefix)
		line("Gateway", r.via, address)
	}
	return text.String(), firstErr
}
