package hostos

import (
	"context"
	"fmt"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/k3s/release"
	"github.com/muster-edge/muster/k3s/skew"
)

// NodeVersion is a node and its K3s version, which is "" while K3s is not running.
type NodeVersion struct {
	Name, K3s string
	Master    bool
}

// CheckK3sUpgrade returns why the node must not switch to the given K3s version yet, or "" if it may. others are the
// site's other masters.
func (n NodeVersion) CheckK3sUpgrade(version string, others []NodeVersion) string {
	from, to := skew.Parse(n.K3s), skew.Parse(version)
	maxSkew := 0
	if n.Master {
		maxSkew = 1
		if to.Before(from) {
			return fmt.Sprintf("this master runs K3s %s, and downgrading to %s may leave its "+
				"data unreadable", n.K3s, version)
		}
		if via, skipped := skew.Intermediate(from, to); via != "" {
			return fmt.Sprintf("K3s %s to %s skips %s: upgrade all masters to K3s %s first", n.K3s, version, skipped, via)
		}
	}
	for _, o := range others {
		if minor := skew.Parse(o.K3s).Minor; minor > 0 && to.Minor > minor+maxSkew {
			return fmt.Sprintf("master %s runs K3s %s; upgrade K3s there first", o.Name, o.K3s)
		}
	}
	return ""
}

// MachineConfig returns the settings passed to Configure, without Site. It returns the zero value if Configure has not
// run.
func (h Host) MachineConfig() (c Config, err error) {
	if !h.IsJoined() {
		return c, nil
	}
	cfg, _, err := config.Load(context.Background(), config.Sources{Files: []string{h.Root + machineFile}})
	if err != nil {
		return c, err
	}
	c.K3s = release.Source{Path: cfg.K3s.Binary, URL: cfg.K3s.URL, SHA256: cfg.K3s.SHA256}
	if !cfg.Origin("p2p.vpn.port").IsDefault() {
		c.Port = cfg.P2P.VPN.Port
	}
	return c, nil
}
