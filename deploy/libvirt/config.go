package libvirt

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/p2p/token"
)

// The addresses that a virtual IP may have. The first is the default.
var firstVIP, lastVIP = address(200), address(254)

// Defaults are the generated values of a site's configuration.
type Defaults struct {
	Token string `json:"token"`
	// Nodes is the number of machines with which the site was created.
	Nodes int `json:"nodes"`
}

// NewDefaults returns the values for a new site.
func NewDefaults(nodes int) (Defaults, error) {
	t, err := token.Generate(token.Options{Name: "libvirt"})
	if err != nil {
		return Defaults{}, err
	}
	return Defaults{Token: t.Encode(), Nodes: nodes}, nil
}

// Complete returns a cloud-config with the keys that it lacks for a site whose admins include adminKey. It changes no
// value that is set. cfg is the result of parsing text.
func (d Defaults) Complete(text []byte, cfg *config.Config, adminKey string) (_ []byte, err error) {
	isSet := func(keys ...string) bool {
		return slices.ContainsFunc(keys, func(key string) bool { return cfg.Origin(key) != config.Origin{} })
	}
	if !isSet("p2p.network_token") {
		// Parse again, because without a token the other keys of p2p may have been ignored.
		if text, err = config.SetKey(text, "p2p.network_token", d.Token); err != nil {
			return nil, err
		}
		if cfg, _, err = config.Parse("configuration", text, nil); err != nil {
			return nil, err
		}
	}
	missing := map[string]any{}
	if !isSet("p2p.minimum_nodes") {
		missing["p2p.minimum_nodes"] = d.Nodes
	}
	if d.Nodes >= 3 && !isSet("p2p.masters", "p2p.auto.ha.enable", "p2p.auto.ha.master_nodes") {
		missing["p2p.masters"] = 3
	}
	if !isSet("p2p.disable_dht", "p2p.dht_enabled", "p2p.dht_bootstrap") {
		missing["p2p.disable_dht"] = true
	}
	if cfg.K3s.Enabled && !isSet("kubevip.eip", "kubevip.enable") {
		missing["kubevip.eip"] = firstVIP.String()
	}
	if !slices.ContainsFunc(cfg.P2P.Users, func(u config.RemoteUser) bool { return u.Key == adminKey }) {
		admin := config.RemoteUser{Name: "libvirt-host", Role: "admin", Key: adminKey}
		missing["p2p.users"] = append(slices.Clone(cfg.P2P.Users), admin)
	}
	for _, key := range slices.Sorted(maps.Keys(missing)) {
		if text, err = config.SetKey(text, key, missing[key]); err != nil {
			return nil, err
		}
	}
	return text, nil
}

// CheckConfig returns why this many machines with one configuration can never become a healthy site, or nil.
func CheckConfig(cfg *config.Config, nodes int) error {
	p, vip := cfg.P2P, cfg.KubeVIP.EIP
	switch {
	case p.Masters() > nodes:
		return fmt.Errorf("it needs %d masters", p.Masters())
	case p.MinimumNodes > nodes:
		return fmt.Errorf("p2p.minimum_nodes is %d", p.MinimumNodes)
	case p.JoinOnly:
		return errors.New("with p2p.join_only, no machine creates it")
	case p.Role == "worker":
		return errors.New("p2p.role makes every machine a worker")
	case p.Role == "master" && nodes > p.Masters():
		return fmt.Errorf("p2p.role makes every machine a master, but p2p.masters is %d", p.Masters())
	case p.Role == "" && !p.Auto.Enable && len(cfg.Nodes) == 0:
		return errors.New("with p2p.auto.enable: false, no machine gets a role")
	case vip.IsValid() && (vip.Less(firstVIP) || lastVIP.Less(vip)):
		return fmt.Errorf("kubevip.eip is not between %s and %s", firstVIP, lastVIP)
	}
	return nil
}
