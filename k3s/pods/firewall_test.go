package pods

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/process"
)

// rulesBeforeCleanup are the rules of K3s's components, mixed with a user's and Docker's.
const rulesBeforeCleanup = `*nat
:KUBE-SERVICES - [0:0]
:KUBE-POSTROUTING - [0:0]
:KUBE-SVC-1 - [0:0]
:FLANNEL-POSTRTG - [0:0]
:CNI-HOSTPORT-DNAT - [0:0]
:CNI-DN-0123456789abcdef01234 - [0:0]
:DOCKER - [0:0]
-A PREROUTING -m comment --comment "kubernetes service portals" -j KUBE-SERVICES
-A PREROUTING -m addrtype --dst-type LOCAL -j CNI-HOSTPORT-DNAT
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A OUTPUT -m comment --comment "this \"is\" not -j KUBE-SERVICES" -j DOCKER
-A POSTROUTING -m comment --comment "kubernetes postrouting rules" -j KUBE-POSTROUTING
-A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE
-A POSTROUTING -m comment --comment "flanneld masq" -j FLANNEL-POSTRTG
-A KUBE-SERVICES -d 10.43.0.1/32 -p tcp -m tcp --dport 443 -j KUBE-SVC-1
-A KUBE-SVC-1 -p tcp -m tcp -j DNAT --to-destination 10.42.0.9:80
-A KUBE-POSTROUTING -j MASQUERADE --random-fully
-A CNI-HOSTPORT-DNAT -p tcp -m comment --comment "dnat name: \"cbr0\" id: \"1234\"" -m multiport --dports 8080 -j CNI-DN-0123456789abcdef01234
-A CNI-DN-0123456789abcdef01234 -p tcp -m tcp --dport 8080 -j DNAT --to-destination 10.42.0.9:80
COMMIT
*filter
:KUBE-ROUTER-INPUT - [0:0]
:MINE - [0:0]
-A INPUT -m comment --comment "kube-router netpol" -j KUBE-ROUTER-INPUT
-A INPUT -m comment --comment "KUBE-ROUTER rule to explicitly ACCEPT traffic that comply to network policies" -m mark --mark 0x20000/0x20000 -j ACCEPT
-A INPUT -p tcp -m tcp --dport 22 -j ACCEPT
-A INPUT -m mark --mark 0x20000/0x20000 -j ACCEPT
-A MINE -m comment --comment "for KUBE- and flannel" -j ACCEPT
COMMIT
`

// rulesAfterCleanup are the rules that must remain.
const rulesAfterCleanup = `
:DOCKER - [0:0]
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A OUTPUT -m comment --comment "this \"is\" not -j KUBE-SERVICES" -j DOCKER
-A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE
:MINE - [0:0]
-A INPUT -p tcp -m tcp --dport 22 -j ACCEPT
-A INPUT -m mark --mark 0x20000/0x20000 -j ACCEPT
-A MINE -m comment --comment "for KUBE- and flannel" -j ACCEPT
`

// listRules returns all rules and the user-defined chains.
func listRules(saved string) []string {
	var rules []string
	for line := range strings.SplitSeq(saved, "\n") {
		if strings.HasPrefix(line, "-A") || strings.HasPrefix(line, ":") && strings.Contains(line, " - ") {
			rules = append(rules, line)
		}
	}
	return rules
}

func TestRemoveRules_RemovesOnlyClusterRules(t *testing.T) {
	for _, binary := range []string{"xtables-nft-multi", "xtables-legacy-multi"} {
		for _, family := range []string{"iptables", "ip6tables"} {
			t.Run(binary+" "+family, func(t *testing.T) {
				// IPv6 has the same chains, with other addresses.
				before := rulesBeforeCleanup
				want := rulesAfterCleanup
				if family == "ip6tables" {
					addresses := strings.NewReplacer("172.17.0.0/16", "fd00:17::/64", "10.43.0.1/32", "fd00:43::1/128",
						"10.42.0.9:80", "[fd00:42::9]:80")
					before, want = addresses.Replace(before), addresses.Replace(want)
				}
				var after string
				inNetNS(t, func() error {
					path, err := exec.LookPath(binary)
					if err != nil {
						return err
					}
					if _, err := process.Pipe(t.Context(), before, path, family+"-restore"); err != nil {
						return fmt.Errorf("restore: %w", err)
					}
					for range 2 { // idempotent
						if err := (Machine{}).removeRules(t.Context()); err != nil {
							return err
						}
					}
					after, err = process.Output(t.Context(), path, family+"-save")
					return err
				})
				require.ElementsMatch(t, listRules(want), listRules(after))
			})
		}
	}
}

func TestCleanupScript_KeepsPodmanRules(t *testing.T) {
	changes := cleanupScript(`*nat
:CNI-HOSTPORT-DNAT - [0:0]
:CNI-DN-1 - [0:0]
:CNI-DN-2 - [0:0]
-A PREROUTING -j CNI-HOSTPORT-DNAT
-A CNI-HOSTPORT-DNAT -p tcp -m comment --comment "dnat name: \"cbr0\" id: \"1\"" -j CNI-DN-1
-A CNI-HOSTPORT-DNAT -p tcp -m comment --comment "dnat name: \"podman\" id: \"2\"" -j CNI-DN-2
COMMIT
*filter
:CNI-ADMIN - [0:0]
:CNI-FORWARD - [0:0]
-A FORWARD -m comment --comment "CNI firewall plugin rules" -j CNI-FORWARD
-A CNI-FORWARD -m comment --comment "CNI firewall plugin admin overrides" -j CNI-ADMIN
-A CNI-FORWARD -s 10.88.0.5/32 -j ACCEPT
COMMIT
`)
	require.Equal(t, `*nat
-D CNI-HOSTPORT-DNAT -p tcp -m comment --comment "dnat name: \"cbr0\" id: \"1\"" -j CNI-DN-1
-F CNI-DN-1
-X CNI-DN-1
COMMIT
`, changes)
}

// K3s bundles both binaries for machines without iptables.
func TestFindBinary_FallsBackToBundledIptables(t *testing.T) {
	m := Machine{Root: t.TempDir(), BinariesDir: "/data"}
	t.Setenv("PATH", "")
	require.Empty(t, m.findBinary("xtables-nft-multi"))
	bundled := m.Root + "/data/0123/bin/aux/xtables-nft-multi"
	write(t, bundled, "#!/bin/sh\necho '*nat'\n")
	require.NoError(t, os.Chmod(bundled, 0o755))
	require.Equal(t, bundled, m.findBinary(filepath.Base(bundled)))
	require.NoError(t, removeRulesWith(t.Context(), bundled, "iptables"), "no rules at all")
}

func write(t *testing.T, path, text string) {
	t.Helper()
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
}
