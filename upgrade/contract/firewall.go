package contract

import (
	"slices"
	"strings"
)

// Firewall is a distribution's firewall.
type Firewall struct {
	Name string
	// Instructions explains how to allow mesh and pod traffic. PORT stands for the WireGuard port.
	Instructions string

	unit, configPath, denyMarker string // denyMarker appears in a configuration that blocks by default
}

var firewalls = []Firewall{
	{
		"nftables", `  in /etc/nftables.conf, at the top of the chain "input":
    tcp dport 4847 accept; udp dport { 4847, PORT } accept; iifname "muster0" accept
    ip saddr { 10.42.0.0/16, 10.43.0.0/16 } accept
  and at the top of the chain "forward":
    ip saddr 10.42.0.0/16 accept; ip daddr 10.42.0.0/16 accept`,
		"nftables.service", "etc/nftables.conf", "policy drop",
	},
	{
		"ufw", `  ufw allow 4847 && ufw allow PORT/udp && ufw allow in on muster0
  ufw allow from 10.42.0.0/16 && ufw allow from 10.43.0.0/16`,
		"ufw.service", "etc/ufw", "ENABLED=yes",
	},
	{
		"firewalld", `  firewall-cmd --permanent --add-port=4847/tcp --add-port=4847/udp --add-port=PORT/udp
  firewall-cmd --permanent --zone=trusted --add-interface=muster0
  firewall-cmd --permanent --zone=trusted --add-source=10.42.0.0/16 --add-source=10.43.0.0/16
  firewall-cmd --reload`,
		"firewalld.service", "etc/firewalld/zones", "",
	},
}

// Firewalls returns the firewalls that are enabled in the system at root and do not allow the mesh port.
func Firewalls(root string) ([]Firewall, error) {
	r, err := openRootDir(root)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return blockingFirewalls(r), nil
}

func blockingFirewalls(r *rootDir) []Firewall {
	return slices.DeleteFunc(slices.Clone(firewalls), func(f Firewall) bool {
		text := string(r.readAll(f.configPath))
		return !isUnitEnabled(r, f.unit) || !strings.Contains(text, f.denyMarker) ||
			strings.Contains(text, "4847")
	})
}
