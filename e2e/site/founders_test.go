package site

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// foundingRecord is the proposed initial record of a site, which its initial nodes promise to accept.
type foundingRecord struct {
	Site     string   `json:"site"`
	Founders []string `json:"founders"`
	Masters  []string `json:"masters"`
	Proposer string   `json:"proposer"`
}

// foundingProgress is a node's bootstrap state, read from its disk.
type foundingProgress struct {
	Attempts []struct {
		Genesis foundingRecord  `json:"genesis"`
		Promise json.RawMessage `json:"promise"`
	} `json:"attempts"`
	Founded *struct {
		Genesis foundingRecord `json:"genesis"`
	} `json:"founded"`
}

func (s *testSite) founding(name string) foundingProgress {
	var p foundingProgress
	raw, err := os.ReadFile(s.stateFile(name, "ledger", "founding.json"))
	if err == nil {
		// The file is replaced atomically, so it is always complete.
		require.NoError(s.t, json.Unmarshal(raw, &p))
	}
	return p
}

// promised returns the bootstrap record that a node has promised to accept. It also returns the record after the
// bootstrap has completed, because a poll may come too late to see the promise.
func (p foundingProgress) promised() (foundingRecord, bool) {
	if p.Founded != nil {
		return p.Founded.Genesis, true
	}
	for _, a := range p.Attempts {
		if len(a.Promise) > 0 {
			return a.Genesis, true
		}
	}
	return foundingRecord{}, false
}

func (s *testSite) hasLedger(name string) bool {
	_, err := os.Stat(s.stateFile(name, "ledger", "ledger.json"))
	return err == nil
}

// genesisSteps detect the steps of a bootstrap from a node's disk.
var genesisSteps = map[string]func(s *testSite, name string) bool{
	"a founding master that promised": func(s *testSite, name string) bool {
		record, promised := s.founding(name).promised()
		id := s.id(name)
		return promised && record.Proposer != id && slices.Contains(record.Masters, id)
	},
	"a founder that promised and is no master": func(s *testSite, name string) bool {
		record, promised := s.founding(name).promised()
		return promised && !slices.Contains(record.Masters, s.id(name))
	},
	"the proposer that promised": func(s *testSite, name string) bool {
		record, promised := s.founding(name).promised()
		return promised && record.Proposer == s.id(name)
	},
	"a founding master with the certificate": func(s *testSite, name string) bool {
		founded := s.founding(name).Founded
		return founded != nil && slices.Contains(founded.Genesis.Masters, s.id(name))
	},
	"a founder whose ledger appeared": (*testSite).hasLedger,
}

// waitFirst returns the first node for which step is true, within about a millisecond.
func (s *testSite) waitFirst(desc string, step func(*testSite, string) bool) string {
	s.t.Helper()
	names := s.names()
	return pollFast(s.t, readyTimeout, desc, func() (string, bool) {
		i := slices.IndexFunc(names, func(name string) bool { return step(s, name) })
		if i < 0 {
			return "", false
		}
		return names[i], true
	})
}

// killFirst immediately cuts the power of the first node for which step is true.
func (s *testSite) killFirst(desc string, step func(*testSite, string) bool) outage {
	s.t.Helper()
	cut := s.cutPower(s.waitFirst(desc, step))
	_, promised := s.founding(cut.node).promised()
	s.t.Logf("%s died: promised %v, certificate %v, ledger %v",
		cut.node, promised, s.founding(cut.node).Founded != nil, s.hasLedger(cut.node))
	return cut
}

func TestGenesis_SurvivesFounderCrashAtAnyStep(t *testing.T) {
	t.Parallel()
	for name, step := range genesisSteps {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config := fourNodeHAConfig(t)
			config.NoK3s = true
			s := startSite(t, 4, config)
			s.endOutage(s.killFirst(name, step))
			s.waitConverged(formTimeout, 3, false)
		})
	}
}

// If an initial node dies before it has promised to join, the bootstrap attempt is aborted. If it dies afterwards, the
// site forms without it. Either way, the others continue with a replacement node.
func TestGenesis_ReplacesLostFounder(t *testing.T) {
	t.Parallel()
	for name, killOne := range map[string]func(s *testSite) string{
		"after it promised": func(s *testSite) string {
			return s.killFirst("a founder that is no master",
				genesisSteps["a founder that promised and is no master"]).node
		},
		"before it promised": (*testSite).killBeforePromise,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config := fourNodeHAConfig(t)
			config.NoK3s = true
			s := startSite(t, 4, config)
			dead := killOne(s)
			_, err := s.Add(t.Context(), 1)
			require.NoError(t, err)
			s.waitReady(formTimeout, s.others(dead)...)

			roles, addresses, rows := map[string]int{}, map[string]bool{}, s.rows()
			for _, name := range s.others(dead) {
				roles[string(rows[name].Role)]++
				addresses[rows[name].Address] = true
			}
			require.Equal(t, map[string]int{"master/clusterinit": 1, "master/ha": 2, "worker": 1}, roles)
			require.Len(t, addresses, 4)
			s.eventually(shortTimeout, "all living nodes are of one site", func() error {
				sites := map[string]bool{}
				for _, name := range s.others(dead) {
					status, err := s.status(name)
					if err != nil {
						return err
					}
					sites[status.Site] = true
				}
				if len(sites) != 1 || sites[""] {
					return fmt.Errorf("sites: %v", sites)
				}
				return nil
			})
		})
	}
}

// killBeforePromise cuts an initial node's power in the few milliseconds between the bootstrap proposal and that node's
// promise.
func (s *testSite) killBeforePromise() string {
	s.t.Helper()
	agents := s.agentPIDs()
	proposer := s.waitFirst("a proposer", func(s *testSite, name string) bool {
		record, promised := s.founding(name).promised()
		return promised && record.Proposer == s.id(name)
	})
	record, _ := s.founding(proposer).promised()
	i := slices.IndexFunc(record.Founders, func(id string) bool { return !slices.Contains(record.Masters, id) })
	dead := s.nodeWith(record.Founders[i])
	s.killImmediately(agents, dead)
	_, promised := s.founding(dead).promised()
	s.t.Logf("%s died: promised %v", dead, promised)
	return dead
}

// agentPIDs waits until every node has an agent and returns their PIDs.
func (s *testSite) agentPIDs() map[string]int {
	s.t.Helper()
	agents := map[string]int{}
	s.eventually(shortTimeout, "every node has an agent", func() error {
		for name, row := range s.rows() {
			if agents[name] = row.AgentPID; row.AgentPID == 0 {
				return errors.New(name + " has none")
			}
		}
		return nil
	})
	return agents
}

// killImmediately cuts the power of nodes. Their agents die at once, and the other processes within a second.
func (s *testSite) killImmediately(agents map[string]int, names ...string) {
	s.t.Helper()
	for _, name := range names {
		require.NoError(s.t, unix.Kill(agents[name], unix.SIGKILL))
	}
	require.NoError(s.t, s.Kill(s.t.Context(), names...))
}
