package pods

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/google/nftables"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/k3s/upstream"
)

// firewallTimeout limits the iptables calls, which wait for the xtables lock.
const firewallTimeout = 20 * time.Second

// removeRules removes the firewall rules of kube-proxy, flannel, network policies and host ports. Otherwise a node that
// has left would keep forwarding Service traffic to its former cluster.
func (m Machine) removeRules(ctx context.Context) error {
	var all error
	// Each backend's rules are invisible to the other, and K3s may have used either. Both are multi-call binaries for
	// iptables and ip6tables.
	for _, binary := range []string{"xtables-nft-multi", "xtables-legacy-multi"} {
		path := m.findBinary(binary)
		if path == "" {
			continue
		}
		for _, family := range []string{"iptables", "ip6tables"} {
			if err := removeRulesWith(ctx, path, family); err != nil {
				all = errors.Join(all, fmt.Errorf("remove the cluster's firewall rules: %s %s: %w",
					binary, family, err))
			}
		}
	}
	return errors.Join(all, removeTables())
}

// findBinary returns the path of a binary, or "" if it is missing. It falls back to the copy that K3s bundles.
func (m Machine) findBinary(name string) string {
	if path, err := exec.LookPath(name); err == nil {
		return path
	}
	bundled, err := filepath.Glob(m.Root + m.BinariesDir + "/*/bin/aux/" + name)
	if err != nil || len(bundled) == 0 {
		return ""
	}
	return bundled[0]
}

func removeRulesWith(ctx context.Context, binary, family string) error {
	ctx, cancel := context.WithTimeout(ctx, firewallTimeout)
	defer cancel()
	saved, err := process.Output(ctx, binary, family+"-save")
	if err != nil {
		return err
	}
	changes := cleanupScript(saved)
	if changes == "" {
		return nil
	}
	_, err = process.Pipe(ctx, changes, binary, family+"-restore", "--noflush", "-w")
	return err
}

var (
	quotedPattern = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)
	// cniNetworkPattern extracts the network name from a CNI plugin's rule.
	cniNetworkPattern = regexp.MustCompile(`name: \\"([^"\\]+)\\"`)
)

// cleanupScript takes the output of iptables-save and returns the iptables-restore input that removes the cluster's
// chains and the rules that jump to them, or "" if there are none. All other rules keep their order and counters.
func cleanupScript(saved string) string {
	var changes strings.Builder
	for _, table := range strings.Split(saved, "\nCOMMIT") {
		lines := strings.Split(table, "\n")
		name := slices.IndexFunc(lines, func(line string) bool { return strings.HasPrefix(line, "*") })
		if name < 0 {
			continue
		}
		chains := clusterChains(lines)
		if len(chains) == 0 {
			continue
		}
		changes.WriteString(lines[name] + "\n")
		for _, line := range lines {
			chain, target := parseRule(line)
			inForeignChain := chain != "" && !slices.Contains(chains, chain)
			belongsToCluster := slices.Contains(chains, target) || strings.Contains(line, upstream.PolicyRuleComment)
			if inForeignChain && belongsToCluster {
				changes.WriteString("-D" + strings.TrimPrefix(line, "-A") + "\n")
			}
		}
		for _, do := range []string{"-F ", "-X "} { // flush all chains before deleting any: they refer to each other
			for _, chain := range chains {
				changes.WriteString(do + chain + "\n")
			}
		}
		changes.WriteString("COMMIT\n")
	}
	return changes.String()
}

// clusterChains returns the chains of a table that belong to the cluster. Every user of the CNI plugins, such as older
// Podman, creates CNI- chains. K3s's plugins create them only in the nat table. If there are other CNI networks, only
// the chains of K3s's pods are returned.
func clusterChains(lines []string) []string {
	shared := false
	var pods []string
	for _, line := range lines {
		if network := cniNetworkPattern.FindStringSubmatch(line); network != nil {
			_, target := parseRule(line)
			if network[1] == upstream.PodNetwork {
				pods = append(pods, target)
			} else {
				shared = true
			}
		}
	}
	var chains []string
	for _, line := range lines {
		chain, isChain := strings.CutPrefix(line, ":")
		if !isChain {
			continue
		}
		chain, _, _ = strings.Cut(chain, " ")
		ours := strings.HasPrefix(chain, "KUBE-") || strings.HasPrefix(chain, "FLANNEL-")
		if strings.HasPrefix(chain, "CNI-") {
			ours = slices.Contains(lines, "*nat") && (!shared || slices.Contains(pods, chain))
		}
		if ours {
			chains = append(chains, chain)
		}
	}
	return chains
}

// parseRule returns the chain and the target of a rule in iptables-save output.
func parseRule(line string) (chain, target string) {
	words := strings.Fields(quotedPattern.ReplaceAllString(line, `""`)) // a comment can contain anything
	if len(words) < 2 || words[0] != "-A" {
		return "", ""
	}
	for i, word := range words[:len(words)-1] {
		if word == "-j" || word == "-g" {
			target = words[i+1]
		}
	}
	return words[1], target
}

// clusterTables are the tables that kube-proxy and flannel create in nftables mode.
var clusterTables = []string{"kube-proxy", "flannel-ipv4", "flannel-ipv6"}

func removeTables() error {
	conn, err := nftables.New()
	if err != nil {
		return fmt.Errorf("remove the cluster's firewall tables: %w", err)
	}
	tables, err := conn.ListTables()
	if err != nil {
		return nil // the kernel has no nftables
	}
	for _, table := range tables {
		if slices.Contains(clusterTables, table.Name) {
			conn.DelTable(table)
		}
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("remove the cluster's firewall tables: %w", err)
	}
	return nil
}
