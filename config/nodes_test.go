package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/roles"
)

func TestNodes_DecodesRows(t *testing.T) {
	c, _, err := ParseSite("c.yaml", []byte(`#cloud-config
nodes:
  nuc1: {mac: "52-54-00-AB-34-56", role: master}
  gpu1: {serial: J8K2M93, role: worker, labels: {gpu: "true", example.com/rack: 2}, taints: ["gpu=true:NoSchedule"]}
  muster-3:
`))
	require.NoError(t, err)
	require.Equal(t, roles.NodeTable{
		"nuc1": {MAC: "52:54:00:ab:34:56", Role: roles.Master},
		"gpu1": {
			Serial: "J8K2M93", Role: roles.Worker, Labels: []string{"example.com/rack=2", "gpu=true"}, Taints: []string{"gpu=true:NoSchedule"},
		},
		"muster-3": {},
	}, c.Nodes)
}

func TestNodes_RejectsInvalidRows(t *testing.T) {
	for table, want := range map[string]string{
		"[a]":                              "nodes: must be a map",
		"{a: master}":                      "nodes.a: must be a map",
		"{Big: {}}":                        "lower-case",
		"{a: {mac: nonsense}}":             "nodes.a.mac",
		"{a: {id: nonsense}}":              "nodes.a.id",
		"{a: {serial: ''}}":                "nodes.a.serial",
		"{a: {role: boss}}":                "nodes.a.role",
		"{a: {rol: master}}":               "unknown key",
		"{a: {taints: [gpu]}}":             "nodes.a.taints[0]",
		"{a: {serial: x}, b: {serial: x}}": "the same machine as a",
		"{a: {serial: x, mac: '52:54:00:12:34:56'}}":                                 "only one of",
		"{a: {labels: {node-role.kubernetes.io/gpu: x}}}":                            "a kubelet may set",
		"{a: {taints: ['x:NoSchedule']}}\nk3s.args: ['--node-taint=x=1:NoSchedule']": "already set",
		"{a: {serial: " + strings.Repeat("x", maxTableSize) + "}}":                   "the limit is",
	} {
		_, _, err := ParseSite("c.yaml", []byte("#cloud-config\nnodes: "+table+"\n"))
		require.ErrorContains(t, err, want)
	}
}

func TestNodes_WarnsOfBootStepForNameOfRow(t *testing.T) {
	for row, warns := range map[string]bool{"{serial: J8K2M93}": true, "{role: master}": false} {
		_, warnings, err := ParseSite("c.yaml", []byte("#cloud-config\nnodes: {nuc1: "+row+"}\n"+
			"stages: {initramfs: [{node: nuc1, commands: [date]}]}\n"))
		require.NoError(t, err)
		require.Equal(t, warns, strings.Contains(fmt.Sprint(warnings), "nodes.nuc1"), row)
	}
}
