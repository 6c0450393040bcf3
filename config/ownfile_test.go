package config

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMissingKeys_NamesWhatNoOtherFileHas(t *testing.T) {
	site := []byte("k3s-agent: {args: [a, b]}\nusers: [{name: ops, groups: [admin]}]\np2p: {loglevel: info}")
	previous := []byte("runcmd: [date]")
	for own, want := range map[string][]string{
		"k3s-agent.args: [b]\nusers: [{name: ops}]":  nil,
		"runcmd: [date]\np2p:":                       nil,
		"k3s.from_site: true":                        nil,
		"p2p.join_only: true":                        nil,
		"p2p.minimum_nodes: 3":                       nil,
		"k3s-agent.args: [a, --node-label=gpu=true]": {"k3s-agent.args"},
		"p2p.loglevel: debug\nusers: [{name: me}]":   {"p2p.loglevel", "users"},
		"k3s: {env: {SECRET_NAME: x}}":               {"k3s.env"},
	} {
		require.ElementsMatch(t, want, MissingKeys([]byte(own), site, previous, nil), own)
	}
}
