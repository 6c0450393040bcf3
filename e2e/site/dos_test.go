package site

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/prometheus/procfs"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/e2e/internal/dos"
	"github.com/muster-edge/muster/lab"
)

const (
	// Limits for a master under attack. Memory is enforced; the times are only reported.
	maxAttackMemory = 150e6 // peak resident bytes
	decisionTarget  = 2 * time.Second
	joinTarget      = 10 * time.Second
	rejoinTarget    = 5 * time.Second

	singleAttackDuration   = 45 * time.Second // per attack; MUSTER_SIEGE can lower it
	combinedAttackDuration = 10 * time.Minute // all attacks at once; MUSTER_SIEGE overrides it
	linkOutageDuration     = 20 * time.Second // how long a master is unplugged

	attackBinary = "/usr/local/bin/attack"
)

// A compromised member runs every known attack against its site's masters.
func TestReleaseDoS_MastersStayWithinResourceLimits(t *testing.T) {
	combined := combinedAttackDuration
	if d := os.Getenv("MUSTER_SIEGE"); d != "" {
		var err error
		combined, err = time.ParseDuration(d)
		require.NoError(t, err)
	}
	binary, err := os.Executable()
	require.NoError(t, err)
	config := fourNodeHAConfig(t)
	config.DNS = true
	s := &attackedSite{
		testSite: startSite(t, 4, config, withRealPods, func(o *siteOptions) { o.Binds = map[string]string{attackBinary: binary} }),
		token:    config.Token, mesh: map[string]netip.Addr{},
	}
	s.waitConverged(readyTimeout, 3, true)
	s.waitPodConnectivity()
	s.targets, s.attacker = s.masters(), s.byRole()["worker"][0]
	for name, node := range s.assignments() {
		s.mesh[name], err = netip.ParseAddr(node.Address)
		require.NoError(t, err)
	}
	s.killAgent(s.attacker)
	s.eventually(shortTimeout, "the masters see each other", s.checkMastersConnected)
	before := s.metrics()
	var names []string
	for _, a := range dos.All {
		names = append(names, a.Name)
		s.measureUnderAttack(a.Name+" ("+a.Actor+")", min(singleAttackDuration, combined), a.Name)
	}
	s.measureUnderAttack("all attacks, for "+combined.String(), combined, names...)
	t.Logf("\n%s", s.report())

	s.waitPodConnectivity(s.targets...)
	s.eventually(5*time.Minute, "agents hold what they held before", func() error {
		var leaks error
		for name, now := range s.metrics() {
			for desc, slack := range map[string]float64{ // as in e2e/soak
				"go_goroutines": 120, "process_open_fds": 40, "process_resident_memory_bytes": 40e6,
			} {
				if now[desc] > before[name][desc]+slack {
					leaks = errors.Join(leaks, fmt.Errorf("%s: %s is %.0f, it was %.0f", name, desc, now[desc], before[name][desc]))
				}
			}
		}
		return leaks
	})
	for _, row := range s.results {
		require.Less(t, row.memory, uint64(maxAttackMemory), row.attack)
	}
}

// attackedSite is a site under attack.
type attackedSite struct {
	*testSite
	token    string
	targets  []string // the masters
	attacker string   // the attacking node
	mesh     map[string]netip.Addr
	results  []attackResult
}

// attackResult holds the measurements during one attack.
type attackResult struct {
	attack                 string
	memory                 uint64 // peak of any master, in bytes
	decision, join, rejoin time.Duration
}

// measureUnderAttack runs attacks concurrently and measures the site meanwhile.
func (s *attackedSite) measureUnderAttack(name string, duration time.Duration, attacks ...string) {
	s.t.Helper()
	row := attackResult{attack: name}
	agents := s.agents()
	for _, agent := range agents {
		// Reset the peak resident size (proc(5)).
		require.NoError(s.t, os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", agent.PID), []byte("5"), 0))
	}
	done := make(chan error, len(attacks))
	for _, attackName := range attacks {
		go func() { _, err := s.attack(attackName, duration); done <- err }()
	}
	deadline := time.Now().Add(duration)
	for round := 0; round == 0 || time.Until(deadline) > singleAttackDuration; round++ {
		hold(s.t, 3*time.Second) // let the attack ramp up
		row.decision = max(row.decision, s.measureDecision(round))
		row.join = max(row.join, s.measureJoin())
		row.rejoin = max(row.rejoin, s.measureRejoin(s.targets[round%len(s.targets)]))
	}
	for range attacks {
		require.NoError(s.t, <-done)
	}
	for _, agent := range agents {
		status, err := agent.NewStatus()
		require.NoError(s.t, err, "an agent has ended")
		row.memory = max(row.memory, status.VmHWM)
	}
	s.results = append(s.results, row)
	s.t.Log(row)
}

// attack runs an attack on the attacking node and returns its output.
func (s *attackedSite) attack(name string, duration time.Duration) (string, error) {
	plan := dos.Plan{Attack: name, Token: s.token, StateDir: "/usr/local/.muster", Duration: duration}
	for _, master := range s.targets {
		at, err := s.NodeAddr(master)
		if err != nil {
			return "", err
		}
		id, err := peer.Decode(s.id(master))
		if err != nil {
			return "", err
		}
		plan.Targets = append(plan.Targets, dos.Target{ID: id, LANAddr: at, MeshAddr: s.mesh[master]})
	}
	text, err := json.Marshal(plan)
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(s.t.Context(), duration+time.Minute)
	defer cancel()
	var out, errOut bytes.Buffer
	err = s.Run(ctx, s.attacker, lab.Command{
		Args: []string{attackBinary}, Env: []string{dos.PlanEnv + "=" + string(text)}, Stdout: &out, Stderr: &errOut,
	})
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", name, err, errOut.String())
	}
	return out.String(), err
}

// measureDecision returns the time to commit a decision, including the CLI.
func (s *attackedSite) measureDecision(n int) time.Duration {
	s.t.Helper()
	start := time.Now()
	s.eventually(shortTimeout, "a decision", func() error {
		_, err := s.Exec(s.t.Context(), s.targets[0], "muster", "site", "dns", "set", "siege"+strconv.Itoa(n), "192.0.2.1")
		return err
	})
	return time.Since(start)
}

// measureJoin returns the time until all masters admit a joining node.
func (s *attackedSite) measureJoin() time.Duration {
	s.t.Helper()
	out, err := s.attack(dos.Join, shortTimeout)
	require.NoError(s.t, err)
	elapsed, err := time.ParseDuration(strings.TrimSpace(out))
	require.NoError(s.t, err)
	return elapsed
}

// measureRejoin unplugs a master and returns the time from reconnecting it until all masters reach each other.
func (s *attackedSite) measureRejoin(master string) time.Duration {
	s.t.Helper()
	out := true
	require.NoError(s.t, s.Link(s.t.Context(), master, lab.LinkChange{Down: &out}))
	hold(s.t, linkOutageDuration)
	out = false
	require.NoError(s.t, s.Link(s.t.Context(), master, lab.LinkChange{Down: &out}))
	start := time.Now()
	s.eventually(2*shortTimeout, master+" is back", s.checkMastersConnected)
	return time.Since(start)
}

// checkMastersConnected returns an error unless all masters reach each other.
func (s *attackedSite) checkMastersConnected() error {
	for _, name := range s.targets {
		rows, err := s.ListNodes(s.t.Context(), name)
		if err != nil {
			return err
		}
		for _, row := range rows {
			if row.ID != s.id(s.attacker) && row.Path == api.PathNone {
				return fmt.Errorf("%s does not reach %s", name, row.Hostname)
			}
		}
	}
	return nil
}

// agents returns the masters' agent processes.
func (s *attackedSite) agents() (all []procfs.Proc) {
	s.t.Helper()
	rows := s.rows()
	for _, name := range s.targets {
		agent, err := procfs.NewProc(rows[name].AgentPID)
		require.NoError(s.t, err)
		all = append(all, agent)
	}
	return all
}

// metrics returns the metrics of each master's agent.
func (s *attackedSite) metrics() map[string]map[string]float64 {
	s.t.Helper()
	all := map[string]map[string]float64{}
	for _, name := range s.targets {
		all[name] = map[string]float64{}
		metrics := s.run(name, "curl", "-sS", "--unix-socket", "/run/muster/muster.sock", "http://muster/metrics")
		for line := range strings.Lines(metrics) {
			desc, value, _ := strings.Cut(strings.TrimSpace(line), " ")
			if n, err := strconv.ParseFloat(value, 64); err == nil {
				all[name][desc] = n
			}
		}
	}
	return all
}

// report formats the results as a table and marks missed targets.
func (s *attackedSite) report() string {
	var out strings.Builder
	fmt.Fprintf(&out, "| attack | memory (limit %.0f MB) | commit (%s) | join (%s) | master rejoin (%s) |\n"+
		"|---|---|---|---|---|\n", maxAttackMemory/1e6, decisionTarget, joinTarget, rejoinTarget)
	verdict := func(met bool) string {
		if met {
			return ""
		}
		return " **missed**"
	}
	elapsed := func(d, target time.Duration) string {
		return fmt.Sprintf("%.1f s%s", d.Seconds(), verdict(d <= target))
	}
	for _, r := range s.results {
		fmt.Fprintf(&out, "| %s | %.0f MB%s | %s | %s | %s |\n",
			r.attack, float64(r.memory)/1e6, verdict(r.memory < maxAttackMemory),
			elapsed(r.decision, decisionTarget), elapsed(r.join, joinTarget), elapsed(r.rejoin, rejoinTarget))
	}
	return out.String()
}
