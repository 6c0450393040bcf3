package libvirt

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/p2p/token"
)

// adminName is this computer's name in p2p.users.
const adminName = "libvirt-host"

// Defaults are the generated values of a site's configuration.
type Defaults struct {
	Token string `json:"token"`
	// Nodes is the number of machines with which the site was created.
	Nodes   int     `json:"nodes"`
	Network Network `json:"network"`
}

// NewDefaults returns the values for a new site.
func NewDefaults(name string, nodes int, network Network) (Defaults, error) {
	t, err := token.Generate(token.Options{Name: name})
	if err != nil {
		return Defaults{}, err
	}
	return Defaults{Token: t.Encode(), Nodes: nodes, Network: network}, nil
}

// Isolate turns the cloud-config of real sites into that of a separate one, whose admins include adminKey. It also
// returns the names of the settings that it removed. cfg is the result of parsing text.
func (d Defaults) Isolate(text []byte, cfg *config.Config, adminKey string) (_ []byte, removed []string, err error) {
	if text, removed, err = strip(text, cfg); err != nil {
		return nil, nil, err
	}
	if text, err = config.SetKey(text, "p2p.network_token", d.Token); err != nil {
		return nil, nil, err
	}
	// Parse again, because without a token the other keys of p2p may have been ignored.
	if cfg, _, err = config.Parse("configuration", text, nil); err != nil {
		return nil, nil, err
	}
	isSet := func(keys ...string) bool {
		return slices.ContainsFunc(keys, func(key string) bool { return cfg.Origin(key) != config.Origin{} })
	}
	users := slices.DeleteFunc(slices.Clone(cfg.P2P.Users), func(u config.RemoteUser) bool {
		return u.Key == adminKey || u.Name == adminName
	})
	values := map[string]any{
		"p2p.disable_dht": true,
		"p2p.users":       append(users, config.RemoteUser{Name: adminName, Role: "admin", Key: adminKey}),
	}
	if !isSet("p2p.minimum_nodes") {
		values["p2p.minimum_nodes"] = d.Nodes
	}
	if d.Nodes >= 3 && !isSet("p2p.masters", "p2p.auto.ha.enable", "p2p.auto.ha.master_nodes") {
		values["p2p.masters"] = 3
	}
	if cfg.K3s.Enabled && !isSet("kubevip.eip", "kubevip.enable") {
		values["kubevip.eip"] = d.Network.VIP.String()
	}
	if cfg.K3s.Enabled {
		if values["k3s.args"], err = withoutS3(cfg.K3s.Args); err != nil {
			return nil, nil, err
		}
	}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		if text, err = config.SetKey(text, key, values[key]); err != nil {
			return nil, nil, err
		}
	}
	return text, removed, nil
}

// withoutS3 returns arguments with which K3s neither uploads snapshots to a real site's bucket, nor prunes those that are
// there. The last argument overrides the earlier ones, and K3s's configuration files.
func withoutS3(args []string) ([]string, error) {
	args = append(slices.Clone(args), "--etcd-s3=false")
	words, _ := flags.SplitArgs(args) // they were validated
	parsed, hasStray := flags.Parse(words)
	if hasStray || parsed[len(parsed)-1].Name != "etcd-s3" {
		return nil, fmt.Errorf("%w: k3s.args has a value without a flag or a flag without a value, so K3s would ignore "+
			"--etcd-s3=false", ErrNotIsolated)
	}
	return args, nil
}

// CheckKept returns why a configuration cannot be used unchanged by the user with adminKey, or nil.
func CheckKept(cfg *config.Config, adminKey string) error {
	isAdmin := func(u config.RemoteUser) bool { return u.Key == adminKey && u.Role == "admin" }
	switch {
	case cfg.P2P.NetworkToken == "":
		return errors.New("it has no p2p.network_token; get one from `muster token generate`")
	case !slices.ContainsFunc(cfg.P2P.Users, isAdmin):
		return fmt.Errorf("this computer is not an admin; add {name: %s, role: admin, key: %s} to p2p.users", adminName, adminKey)
	}
	return nil
}

// MinMachines returns how many machines a site needs before it forms.
func MinMachines(cfg *config.Config) int { return max(cfg.P2P.Masters(), cfg.P2P.MinimumNodes) }

// CheckConfig returns why this many machines with one configuration, or more, can never become a healthy site, or nil.
func CheckConfig(cfg *config.Config, nodes int) error {
	switch p := cfg.P2P; {
	case p.JoinOnly:
		return errors.New("with p2p.join_only, no machine creates it")
	case p.Role == "worker":
		return errors.New("p2p.role makes every machine a worker")
	case p.Role == "master" && nodes > p.Masters():
		return fmt.Errorf("p2p.role makes every machine a master, but p2p.masters is %d", p.Masters())
	case p.Role == "" && !p.Auto.Enable && len(cfg.Nodes) == 0:
		return errors.New("with p2p.auto.enable: false, no machine gets a role")
	}
	return nil
}
