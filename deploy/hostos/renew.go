package hostos

import (
	"context"
	"fmt"

	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/node/k3s/release"
)

// Runs is a node, and the version of K3s that it runs; "" while it runs none.
type Runs struct {
	Name, K3s string
	Master    bool
}

// Unfit says why a node must not go to another version of K3s yet, "" if it may. others are the site's other masters.
func (r Runs) Unfit(version string, others []Runs) string {
	ahead := 0
	if r.Master {
		ahead = 1
		if release.Older(version, r.K3s) {
			return fmt.Sprintf("this master runs K3s %s, and %s may not read its data", r.K3s, version)
		}
		if why := release.Hurdle(r.K3s, version); why != "" {
			return why
		}
	}
	for _, o := range others {
		if runs := release.Minor(o.K3s); runs > 0 && release.Minor(version) > runs+ahead {
			return fmt.Sprintf("%s, a master, runs K3s %s: renew it there first", o.Name, o.K3s)
		}
	}
	return ""
}

// Found returns what Settle was given beside the site's configuration, the zero value where it never was.
func (h Host) Found() (c Configuration, err error) {
	if !h.Joined() {
		return c, nil
	}
	own, _, err := config.Load(context.Background(), config.Sources{Files: []string{h.Root + machineFile}})
	if err != nil {
		return c, err
	}
	c.K3s = release.Source{Path: own.K3s.Binary, URL: own.K3s.URL, SHA256: own.K3s.SHA256}
	if !own.Origin("p2p.vpn.port").IsDefault() {
		c.Port = own.P2P.VPN.Port
	}
	return c, nil
}
