package config

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSetKey_ChangesNothingElse(t *testing.T) {
	const header = "#cloud-config\n"
	for name, c := range map[string]struct {
		text  string
		value any
		want  string
	}{
		"comments":    {"# why\nupgrade:\n  release: a\n  tries: 3 # slow\n", "b", "# why\nupgrade:\n  release: b\n  tries: 3 # slow\n"},
		"new block":   {"p2p: {dns: yes}\n", "b", "p2p: {dns: yes}\nupgrade.release: b\n"},
		"empty block": {"upgrade:\n", "b", "upgrade:\n  release: b\n"},
		"dotted key":  {"upgrade.release: a\nupgrade.tries: 3\n", "b", "upgrade.release: b\nupgrade.tries: 3\n"},
		"anchor":      {"upgrade: &u {release: a}\nx: *u\n", "b", "upgrade:\n  release: b\nx:\n  release: a\n"},
		"merge key":   {"x: &u {release: a}\nupgrade: {<<: *u}\n", nil, "x:\n  release: a\n"},
		"last key":    {"upgrade.release: a\n", nil, "p2p:\n"},
		"layout":      {"\nupgrade:\n    release: a # why\n\n# K3s\nk3s:   {}\n", "b", "\nupgrade:\n    release: b # why\n\n# K3s\nk3s:   {}\n"},
		"new key":     {"upgrade:\n    tries: 3\n\n# K3s\nk3s: {}\n", "b", "upgrade:\n    tries: 3\n    release: b\n\n# K3s\nk3s: {}\n"},
		"CRLF":        {"upgrade:\r\n  tries: 3", "b", "upgrade:\r\n  tries: 3\r\n  release: b\r\n"},
		"CR":          {"a: 1\r\r\rupgrade.release: a\n", "b", "a: 1\nupgrade:\n  release: b\n"},
		"absent":      {"a: 1 # why\n", nil, "a: 1 # why\n"},
		"injection":   {"upgrade:\n", "b\ncosign: false", "upgrade:\n  release: |-\n    b\n    cosign: false\n"},
	} {
		got, err := SetKey([]byte(header+c.text), "upgrade.release", c.value)
		require.NoError(t, err, name)
		require.Equal(t, header+c.want, string(got), name)
	}
}
