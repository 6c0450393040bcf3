package scenario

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
	"github.com/muster-edge/muster/deploy/lab"
	"github.com/muster-edge/muster/e2e/attack"
)

const (
	// What a master may take and need while it is attacked. Memory is a promise; the times are reported.
	siegeMemory   = 150e6 // bytes, the most that was resident
	siegeDecision = 2 * time.Second
	siegeNewcomer = 10 * time.Second
	siegeReturn   = 5 * time.Second

	siegeEach   = 45 * time.Second // one attack alone, if MUSTER_SIEGE is not less
	siegeAll    = 10 * time.Minute // all together; MUSTER_SIEGE says otherwise
	siegeOutage = 20 * time.Second // of a master's cable

	attackProgram = "/usr/local/bin/attack"
)

// A member whose agent is somebody else's attacks the masters of its site, in every way that we know of.
func TestLongNobodyExhaustsIt(t *testing.T) {
	together := siegeAll
	if d := os.Getenv("MUSTER_SIEGE"); d != "" {
		var err error
		together, err = time.ParseDuration(d)
		require.NoError(t, err)
	}
	program, err := os.Executable()
	require.NoError(t, err)
	config := haSite(t)
	config.DNS = true
	s := &siege{
		testSite: site(t, 4, config, func(o *lab.Options) { o.Binds = map[string]string{attackProgram: program} }),
		token:    config.Token, mesh: map[string]netip.Addr{},
	}
	s.undisturbed(readyTime, 3, true)
	s.podsReach()
	s.attacked, s.thief = s.masters(), s.byRole()["worker"][0]
	for name, node := range s.standings() {
		s.mesh[name], err = netip.ParseAddr(node.Address)
		require.NoError(t, err)
	}
	s.killAgent(s.thief)
	s.eventually(soonTime, "the masters see each other", s.seeEachOther)
	before := s.holdings()
	var names []string
	for _, a := range attack.All {
		names = append(names, a.Name)
		s.endure(a.Name+" ("+a.Who+")", min(siegeEach, together), a.Name)
	}
	s.endure("all of them, for "+together.String(), together, names...)
	t.Logf("\n%s", s.report())

	s.podsReach(s.attacked...)
	s.eventually(5*time.Minute, "agents hold what they held before", func() error {
		var more error
		for name, now := range s.holdings() {
			for what, spare := range map[string]float64{ // as in e2e/soak
				"go_goroutines": 120, "process_open_fds": 40, "process_resident_memory_bytes": 40e6,
			} {
				if now[what] > before[name][what]+spare {
					more = errors.Join(more, fmt.Errorf("%s: %s is %.0f, it was %.0f", name, what, now[what], before[name][what]))
				}
			}
		}
		return more
	})
	for _, row := range s.found {
		require.Less(t, row.memory, uint64(siegeMemory), row.attack)
	}
}

// siege is a site under attack.
type siege struct {
	*testSite
	token    string
	attacked []string // the masters
	thief    string   // the node that attacks
	mesh     map[string]netip.Addr
	found    []siegeRow
}

// siegeRow is what an attack came to.
type siegeRow struct {
	attack                       string
	memory                       uint64 // the most of any master, in bytes
	decision, newcomer, comeback time.Duration
}

// endure has attacks go on side by side, and looks meanwhile how the site is.
func (s *siege) endure(name string, lasts time.Duration, attacks ...string) {
	s.t.Helper()
	row := siegeRow{attack: name}
	agents := s.agents()
	for _, agent := range agents {
		// The next peak is this attack's (proc(5)).
		require.NoError(s.t, os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", agent.PID), []byte("5"), 0))
	}
	ended := make(chan error, len(attacks))
	for _, one := range attacks {
		go func() { _, err := s.attack(one, lasts); ended <- err }()
	}
	over := time.Now().Add(lasts)
	for look := 0; look == 0 || time.Until(over) > siegeEach; look++ {
		hold(s.t, 3*time.Second) // it has begun
		row.decision = max(row.decision, s.decision(look))
		row.newcomer = max(row.newcomer, s.newcomer())
		row.comeback = max(row.comeback, s.comesBack(s.attacked[look%len(s.attacked)]))
	}
	for range attacks {
		require.NoError(s.t, <-ended)
	}
	for _, agent := range agents {
		status, err := agent.NewStatus()
		require.NoError(s.t, err, "an agent has ended")
		row.memory = max(row.memory, status.VmHWM)
	}
	s.found = append(s.found, row)
	s.t.Log(row)
}

// attack runs a plan in the node that attacks, and returns what it printed.
func (s *siege) attack(name string, lasts time.Duration) (string, error) {
	plan := attack.Plan{Attack: name, Token: s.token, StateDir: "/usr/local/.muster", Lasts: lasts}
	for _, master := range s.attacked {
		at, err := s.NodeAddr(master)
		if err != nil {
			return "", err
		}
		id, err := peer.Decode(s.id(master))
		if err != nil {
			return "", err
		}
		plan.Targets = append(plan.Targets, attack.Target{ID: id, At: at, Mesh: s.mesh[master]})
	}
	text, err := json.Marshal(plan)
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(s.t.Context(), lasts+time.Minute)
	defer cancel()
	var out, errOut bytes.Buffer
	err = s.Run(ctx, s.thief, lab.Command{
		Args: []string{attackProgram}, Env: []string{attack.Environment + "=" + string(text)}, Stdout: &out, Stderr: &errOut,
	})
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", name, err, errOut.String())
	}
	return out.String(), err
}

// decision is how long one takes, the command included.
func (s *siege) decision(n int) time.Duration {
	s.t.Helper()
	begun := time.Now()
	s.eventually(soonTime, "a decision", func() error {
		_, err := s.Exec(s.t.Context(), s.attacked[0], "muster", "dns", "set", "siege"+strconv.Itoa(n), "192.0.2.1")
		return err
	})
	return time.Since(begun)
}

// newcomer is how long it takes one to be let in by all masters.
func (s *siege) newcomer() time.Duration {
	s.t.Helper()
	out, err := s.attack(attack.Join, soonTime)
	require.NoError(s.t, err)
	took, err := time.ParseDuration(strings.TrimSpace(out))
	require.NoError(s.t, err)
	return took
}

// comesBack is how long after its cable is in again a master is alive to the others, and they to it.
func (s *siege) comesBack(master string) time.Duration {
	s.t.Helper()
	out := true
	require.NoError(s.t, s.Link(s.t.Context(), master, lab.LinkChange{Down: &out}))
	hold(s.t, siegeOutage)
	out = false
	require.NoError(s.t, s.Link(s.t.Context(), master, lab.LinkChange{Down: &out}))
	begun := time.Now()
	s.eventually(2*soonTime, master+" is back", s.seeEachOther)
	return time.Since(begun)
}

// seeEachOther says whether all masters are alive to each other.
func (s *siege) seeEachOther() error {
	for _, name := range s.attacked {
		rows, err := s.Seen(s.t.Context(), name)
		if err != nil {
			return err
		}
		for _, row := range rows {
			if row.ID != s.id(s.thief) && row.Path == api.PathNone {
				return fmt.Errorf("%s does not reach %s", name, row.Hostname)
			}
		}
	}
	return nil
}

// agents are those of the masters.
func (s *siege) agents() (all []procfs.Proc) {
	s.t.Helper()
	rows := s.rows()
	for _, name := range s.attacked {
		agent, err := procfs.NewProc(rows[name].AgentPID)
		require.NoError(s.t, err)
		all = append(all, agent)
	}
	return all
}

// holdings are the metrics of each master's agent that have no labels.
func (s *siege) holdings() map[string]map[string]float64 {
	s.t.Helper()
	all := map[string]map[string]float64{}
	for _, name := range s.attacked {
		all[name] = map[string]float64{}
		metrics := s.run(name, "curl", "-sS", "--unix-socket", "/run/muster/muster.sock", "http://muster/metrics")
		for line := range strings.Lines(metrics) {
			what, value, _ := strings.Cut(strings.TrimSpace(line), " ")
			if n, err := strconv.ParseFloat(value, 64); err == nil {
				all[name][what] = n
			}
		}
	}
	return all
}

// report is a table, with a word where a bar was missed.
func (s *siege) report() string {
	var out strings.Builder
	fmt.Fprintf(&out, "| attack | memory, at most %.0f MB | a decision, %s | a newcomer, %s | a master is back, %s |\n"+
		"|---|---|---|---|---|\n", siegeMemory/1e6, siegeDecision, siegeNewcomer, siegeReturn)
	verdict := func(met bool) string {
		if met {
			return ""
		}
		return " **missed**"
	}
	took := func(d, bar time.Duration) string { return fmt.Sprintf("%.1f s%s", d.Seconds(), verdict(d <= bar)) }
	for _, r := range s.found {
		fmt.Fprintf(&out, "| %s | %.0f MB%s | %s | %s | %s |\n",
			r.attack, float64(r.memory)/1e6, verdict(r.memory < siegeMemory),
			took(r.decision, siegeDecision), took(r.newcomer, siegeNewcomer), took(r.comeback, siegeReturn))
	}
	return out.String()
}
