package datasource

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/muster-edge/muster/internal/config"
)

// card is what a network-config says of one network card, for systemd-networkd.
type card struct {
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

// list is one value, or several.
type list []string

func (l *list) UnmarshalYAML(n *yaml.Node) error {
	if n.Kind == yaml.ScalarNode {
		*l = strings.Fields(strings.ReplaceAll(n.Value, ",", " "))
		return nil
	}
	return n.Decode((*[]string)(l))
}

// version1 is cloud-init's own form, which Proxmox writes.
type version1 struct {
	Config []struct {
		Type    string
		Name    string
		MAC     string `yaml:"mac_address"`
		MTU     int
		Address list // of a nameserver
		Search  list
		Subnets []struct {
			Type, Address, Netmask, Gateway string
			DNS                             list `yaml:"dns_nameservers"`
			Search                          list `yaml:"dns_search"`
			Routes                          []struct{ Network, Destination, Netmask, Gateway string }
		}
	}
}

// version2 is netplan's form.
type version2 struct {
	Ethernets map[string]struct {
		Match        struct{ MACAddress, Name string }
		DHCP4, DHCP6 bool
		Addresses    []string
		Gateway4     string
		Gateway6     string
		Nameservers  struct{ Addresses, Search list }
		Routes       []struct{ To, Via string }
		MTU          int
	}
	Bonds, Bridges, VLANs, WiFis, Tunnels, VRFs map[string]any
}

// networkOf turns a network-config into a cloud-config that writes systemd-networkd's files.
func networkOf(text []byte) ([]byte, error) {
	var whole struct {
		Network map[string]any
		Version int
	}
	if err := yaml.Unmarshal(text, &whole); err != nil {
		return nil, errors.New("it is no YAML")
	}
	if whole.Network != nil { // as in a file of netplan's
		below, err := yaml.Marshal(whole.Network)
		if err != nil {
			return nil, err
		}
		return networkOf(below)
	}
	var cards []card
	var err error
	switch whole.Version {
	case 1:
		cards, err = cardsOf1(text)
	case 2:
		cards, err = cardsOf2(text)
	default:
		return nil, errors.New("its version is neither 1 nor 2")
	}
	if err != nil || len(cards) == 0 {
		return nil, err
	}
	type file struct {
		Path, Content string
		Permissions   int
	}
	var files []file
	for i, c := range cards {
		unit, err := c.unit()
		if err != nil {
			return nil, err
		}
		// Before the image's own, which asks for addresses by DHCP.
		files = append(files, file{fmt.Sprintf("/etc/systemd/network/10-medium-%d.network", i+1), unit, 0o644})
	}
	steps := map[string]any{"stages": map[string]any{"initramfs": []any{map[string]any{"name": "network", "files": files}}}}
	stage, err := yaml.Marshal(steps)
	return append([]byte(config.Headers[0]+"\n"), stage...), err
}

func cardsOf1(text []byte) (cards []card, err error) {
	var said version1
	if yaml.Unmarshal(text, &said) != nil {
		return nil, errors.New("it is not what version 1 looks like")
	}
	var dns, search []string
	for _, item := range said.Config {
		switch item.Type {
		case "physical":
		case "nameserver":
			dns, search = append(dns, item.Address...), append(search, item.Search...)
			continue
		default:
			return nil, fmt.Errorf("it has a %.20q, and only network cards are read", item.Type)
		}
		c := card{mac: item.MAC, name: item.Name, dhcp: "no", mtu: item.MTU}
		for _, s := range item.Subnets {
			switch s.Type {
			case "dhcp", "dhcp4":
				c.dhcp = also(c.dhcp, "ipv4")
			case "dhcp6", "ipv6_dhcpv6-stateful":
				c.dhcp = also(c.dhcp, "ipv6")
			case "static", "static6":
				address, err := withLength(s.Address, s.Netmask)
				if err != nil {
					return nil, err
				}
				c.addresses = append(c.addresses, address)
			}
			if s.Gateway != "" {
				c.gateways = append(c.gateways, s.Gateway)
			}
			for _, r := range s.Routes {
				to, err := withLength(r.Network+r.Destination, r.Netmask)
				if err != nil {
					return nil, err
				}
				c.routes = append(c.routes, route{to, r.Gateway})
			}
			c.dns, c.domains = append(c.dns, s.DNS...), append(c.domains, s.Search...)
		}
		cards = append(cards, c)
	}
	for i := range cards {
		cards[i].dns, cards[i].domains = append(cards[i].dns, dns...), append(cards[i].domains, search...)
	}
	return cards, nil
}

func cardsOf2(text []byte) (cards []card, err error) {
	var said version2
	if yaml.Unmarshal(text, &said) != nil {
		return nil, errors.New("it is not what version 2 looks like")
	}
	for _, other := range []map[string]any{said.Bonds, said.Bridges, said.VLANs, said.WiFis, said.Tunnels, said.VRFs} {
		if len(other) > 0 {
			return nil, errors.New("it has more than ethernets, and only network cards are read")
		}
	}
	for id, e := range said.Ethernets {
		c := card{
			mac: e.Match.MACAddress, name: e.Match.Name, dhcp: "no", addresses: e.Addresses, mtu: e.MTU,
			dns: e.Nameservers.Addresses, domains: e.Nameservers.Search,
		}
		if c.mac == "" && c.name == "" {
			c.name = id
		}
		if e.DHCP4 {
			c.dhcp = also(c.dhcp, "ipv4")
		}
		if e.DHCP6 {
			c.dhcp = also(c.dhcp, "ipv6")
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
		cards = append(cards, c)
	}
	slices.SortFunc(cards, func(a, b card) int { return strings.Compare(a.mac+a.name, b.mac+b.name) })
	return cards, nil
}

func also(dhcp, family string) string {
	if dhcp == "no" || dhcp == family {
		return family
	}
	return "yes"
}

// withLength returns an address with the length of its network, which may be written behind it or as a mask.
func withLength(address, mask string) (string, error) {
	if strings.Contains(address, "/") {
		return address, nil
	}
	if m := net.ParseIP(mask).To4(); m != nil {
		length, bits := net.IPMask(m).Size()
		if bits == 0 {
			return "", fmt.Errorf("%.40q is no netmask", mask)
		}
		return fmt.Sprintf("%s/%d", address, length), nil
	}
	if mask != "" { // the length itself
		return address + "/" + mask, nil
	}
	return "", fmt.Errorf("the address %.40q has no netmask", address)
}

// unit is systemd-networkd's file. Every value is checked: a line break in one could add a setting.
func (c card) unit() (string, error) {
	var text strings.Builder
	var wrong error
	line := func(key, value string, valid func(string) bool) {
		if value == "" {
			return
		}
		if !valid(value) && wrong == nil {
			wrong = fmt.Errorf("%.40q is no %s", value, key)
		}
		fmt.Fprintf(&text, "%s=%s\n", key, value)
	}
	address := func(s string) bool { _, err := netip.ParseAddr(s); return err == nil }
	prefix := func(s string) bool { _, err := netip.ParsePrefix(s); return err == nil }
	word := func(s string) bool { return !strings.ContainsFunc(s, func(r rune) bool { return r <= ' ' }) }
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
	return text.String(), wrong
}
