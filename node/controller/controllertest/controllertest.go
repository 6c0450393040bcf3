// Package controllertest provides the fixtures that the tests of several controllers share.
package controllertest

import (
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/p2p/identity"
)

// LoadConfig loads a cloud-config that consists of text.
func LoadConfig(t *testing.T, text string) *config.Config {
	t.Helper()
	file := filepath.Join(t.TempDir(), "config.yaml")
	require.NoError(t, os.WriteFile(file, []byte("#cloud-config\n"+text), 0o600))
	c, _, err := config.Load(t.Context(), config.Sources{Files: []string{file}})
	require.NoError(t, err)
	return c
}

// NewIdentity returns a new node identity.
func NewIdentity(t *testing.T) *identity.Identity {
	t.Helper()
	key, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: "env:test"})
	require.NoError(t, err)
	return key
}

// Prefixes parses CIDR prefixes.
func Prefixes(all ...string) (out []netip.Prefix) {
	for _, p := range all {
		out = append(out, netip.MustParsePrefix(p))
	}
	return out
}
