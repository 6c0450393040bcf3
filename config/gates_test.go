package config

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/waitfor"
	"github.com/muster-edge/muster/roles/rollout"
)

const longhornGate = `
    - apiVersion: longhorn.io/v1beta2
      kind: Volume
      namespace: longhorn-system
      for: jsonpath={.status.robustness}=healthy|unknown`

func parseGates(list string) (*Config, error) {
	c, _, err := ParseSite("site.yaml", []byte("#cloud-config\nupgrade:\n  wait_for: "+list+"\n"))
	return c, err
}

func TestGates_AreDecoded(t *testing.T) {
	c, err := parseGates(longhornGate + `
    - {apiVersion: v1, kind: Pod, namespace: "*", selector: app=db, for: condition=Ready}
    - {apiVersion: v1, kind: Node, for: condition=Ready}`)
	require.NoError(t, err)
	require.Equal(t, rollout.Gates{
		{
			APIVersion: "longhorn.io/v1beta2", Kind: "Volume", Namespace: "longhorn-system",
			For: "jsonpath={.status.robustness}=healthy|unknown",
		},
		{APIVersion: "v1", Kind: "Pod", Selector: "app=db", For: "condition=Ready"},
		{APIVersion: "v1", Kind: "Node", For: "condition=Ready"},
	}, c.Upgrade.Gates)
}

func TestGates_RejectMistakesWithTheirPosition(t *testing.T) {
	replace := func(old, with string) string { return strings.Replace(longhornGate, old, with, 1) }
	for list, want := range map[string]string{
		"Ready":                                  "3:13: upgrade.wait_for: must be a list",
		"[Ready]":                                "3:14: upgrade.wait_for[0]: must be a map",
		strings.Repeat(longhornGate, maxGates+1): "at most 8",

		replace("kind: Volume", "name: a"):                   "4:7: upgrade.wait_for[0]: must be a map with the keys",
		replace("namespace", "ns"):                           "6:7: upgrade.wait_for[0].ns: unknown key",
		replace("longhorn.io", "../api"):                     "4:19: upgrade.wait_for[0].apiVersion",
		replace("Volume", "Secret"):                          "5:13: upgrade.wait_for[0].kind: must not be Secret",
		replace("Volume", "[a]"):                             "5:13: upgrade.wait_for[0].kind: must be a string",
		replace("Volume", `""`):                              "5:13: upgrade.wait_for[0].kind",
		replace("longhorn-system", ".."):                     "6:18: upgrade.wait_for[0].namespace",
		replace("longhorn-system", strings.Repeat("a", 254)): "at most 253 bytes",
		replace("}=", "}!="):                                 "7:12: upgrade.wait_for[0].for",

		longhornGate + "\n      selector: a b":                "8:17: upgrade.wait_for[0].selector",
		longhornGate + "\n      selector: a=b\n      name: c": "not both",

		"[{apiVersion: v1, kind: Pod, for: condition=Ready}]":                   "needs a namespace",
		"[{apiVersion: v1, kind: Pod, name: db, for: condition=Ready}]":         "needs a namespace",
		"[{apiVersion: longhorn.io/v1beta2, kind: Node, for: condition=Ready}]": "needs a namespace",
		replace("longhorn-system", `""`):                                        "6:18: upgrade.wait_for[0].namespace",
		replace("longhorn-system", `"long*"`):                                   "6:18: upgrade.wait_for[0].namespace",
	} {
		_, err := parseGates(list)
		require.ErrorContains(t, err, want, list)
	}
}

func FuzzGates(f *testing.F) {
	f.Add(longhornGate)
	f.Add("[{apiVersion: v1, kind: Pod, namespace: a, name: a, for: condition=Ready=False}]")
	f.Fuzz(func(t *testing.T, list string) {
		c, err := parseGates(list)
		if err != nil {
			return
		}
		for _, g := range c.Upgrade.Gates {
			_, err := waitfor.Parse(g.For)
			require.NoError(t, err)
			require.NotEqual(t, "Secret", g.Kind)
			require.NotContains(t, g.Namespace+g.Name, "/")
		}
		record, err := json.Marshal(c.Upgrade.Gates)
		require.NoError(t, err)
		require.Less(t, len(record), 32<<10)
	})
}
