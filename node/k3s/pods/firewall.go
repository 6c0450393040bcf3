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
	"github.com/muster-edge/muster/node/k3s/upstream"
)

// firewallTimeout bounds one call of iptables, which waits for others of its kind.
const firewallTimeout = 20 * time.Second

// removeRules removes the firewall rules of kube-proxy, flannel, network policies and
// host ports. A node that has left would go on sending what is meant for the cluster's
// Services to machines that know it no more.
func (m Machine) removeRules(ctx context.Context) error {
	var all error
	// Rules that one of the two made are hidden from the other, and K3s may have used
	// either. Both programs are iptables and ip6tables under one name.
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

// findBinary returns where a program is, "" if it is nowhere. K3s brings its own for
// machines that have none.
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
	// cniNetworkPattern finds the network that a rule of a CNI plugin is for.
	cniNetworkPattern = regexp.MustCompile(`name: \\"([^"\\]+)\\"`)
)

// cleanupScript returns what iptables-restore has to do so that what iptables-save
// printed is without the cluster's chains, and the rules that lead there; "" for nothing.
// Everything else keeps its place and its counters.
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
		for _, do := range []string{"-F ", "-X "} { // all are empty before one is deleted: they lead to each other
			for _, chain := range chains {
				changes.WriteString(do + chain + "\n")
			}
		}
		changes.WriteString("COMMIT\n")
	}
	return changes.String()
}

// clusterChains returns the chains of a table that are the cluster's. Those that begin
// with CNI- are made for whoever uses CNI's plugins, as older versions of Podman do. The
// plugins that K3s uses make them in the table nat alone. Where there are other networks
// than K3s's, only the chains of its own pods are taken.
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

// parseRule returns the chain that a line of iptables-save adds a rule to, and the one that
// the rule leads to.
func parseRule(line string) (chain, target string) {
	words := strings.Fields(quotedPattern.ReplaceAllString(line, `""`)) // a comment may say anything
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

// clusterTables are those that kube-proxy and flannel make where they use nftables.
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
