package config

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRemoteUsers_AreValidated(t *testing.T) {
	const key = "12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA"
	const anna = "{name: anna, role: admin, key: " + key + "}"
	text := func(users string) []byte { return []byte("#cloud-config\np2p:\n  users: " + users + "\n") }
	for users, want := range map[string]string{
		"anna":                             "must be a list",
		"[anna]":                           "exactly the keys",
		"[{name: anna, key: " + key + "}]": "exactly the keys",
		"[{name: anna, role: admin, ttl: 1d, key: " + key + "}]": "exactly the keys",
		"[{name: root, role: admin, key: " + key + "}]":          "p2p.users[0].name",
		"[{name: anna, role: boss, key: " + key + "}]":           "viewer, operator or admin",
		"[{name: anna, role: admin, key: ssh-ed25519}]":          "`muster login`",
		"[" + anna + ", " + anna + "]":                           "listed twice",
	} {
		_, _, err := ParseSite("site.yaml", text(users))
		require.ErrorContains(t, err, want, users)
	}
	for users, want := range map[string]RemoteUsers{"[" + anna + "]": {{"anna", "admin", key}}, "[]": {}, "": nil} {
		c, _, err := ParseSite("site.yaml", text(users))
		require.NoError(t, err)
		require.Equal(t, want, c.P2P.Users)
	}
}
