package client

import (
	"cmp"
	"fmt"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

// SiteOfConfig returns what finds the site of a cloud-config. None of it is secret.
func SiteOfConfig(file string, text []byte) (api.Site, error) {
	cfg, _, err := config.Parse(file, text, nil)
	if err != nil {
		return api.Site{}, err
	}
	t, err := token.Parse(cfg.P2P.NetworkToken.Reveal())
	if err != nil {
		return api.Site{}, fmt.Errorf("%s: %w", file, err)
	}
	return api.Site{
		Version: api.SiteVersion, Name: roles.ToLabel(cmp.Or(t.Name(), cfg.P2P.NetworkID)), Key: string(t.SiteKey()),
		MDNSLabel: t.Network(cfg.P2P.NetworkID).MDNSLabel(), Relays: cfg.P2P.Relays,
	}, nil
}
