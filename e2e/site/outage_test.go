package site

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/lab"
)

// outageDuration is how long a killed node stays down: long enough for all nodes to declare it dead, but too short for
// the planner to act.
const outageDuration = 10 * time.Second

// fourNodeHAConfig is the configuration of three masters and one worker.
func fourNodeHAConfig(t *testing.T) cloudConfig {
	t.Helper()
	config := newConfig(t)
	config.Masters, config.MinimumNodes = 2, 4
	return config
}

// outage records when a node, or only its agent, went down.
type outage struct {
	node  string
	since time.Time
}

// cutPower kills all processes of a node.
func (s *testSite) cutPower(name string) outage {
	s.t.Helper()
	require.NoError(s.t, s.Kill(s.t.Context(), name))
	return outage{name, time.Now()}
}

// killAgent kills only a node's agent, with SIGKILL.
func (s *testSite) killAgent(name string) outage {
	s.t.Helper()
	require.NoError(s.t, s.KillAgent(s.t.Context(), name, unix.SIGKILL))
	return outage{name, time.Now()}
}

// endOutage restarts the node, no sooner than outageDuration after it went down.
func (s *testSite) endOutage(o outage) {
	s.t.Helper()
	hold(s.t, outageDuration-time.Since(o.since))
	require.NoError(s.t, s.Start(s.t.Context(), o.node))
}

// hold sleeps to keep a fault in place for d. Do not use it to wait for a condition.
func hold(t testing.TB, d time.Duration) {
	t.Helper()
	select {
	case <-time.After(d):
	case <-t.Context().Done():
		require.NoError(t, t.Context().Err())
	}
}

// pollFast waits for a state that lasts only milliseconds, so check should read files and not query agents.
func pollFast[T any](t testing.TB, timeout time.Duration, desc string, check func() (T, bool)) T {
	t.Helper()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	late := time.After(timeout)
	for {
		if found, ok := check(); ok {
			return found
		}
		select {
		case <-tick.C:
		case <-late:
			require.FailNow(t, "not within "+timeout.String()+": "+desc)
		case <-t.Context().Done():
			require.NoError(t, t.Context().Err())
		}
	}
}

// id returns a node's peer ID from its disk, or "" if it has none yet.
func (s *testSite) id(name string) string {
	var identity struct {
		ID string `json:"id"`
	}
	raw, err := os.ReadFile(s.stateFile(name, "identity.json"))
	if err != nil || json.Unmarshal(raw, &identity) != nil {
		return ""
	}
	return identity.ID
}

// nodeWith returns the name of the node with a peer ID.
func (s *testSite) nodeWith(id string) string {
	s.t.Helper()
	i := slices.IndexFunc(s.names(), func(name string) bool { return s.id(name) == id })
	require.GreaterOrEqual(s.t, i, 0, "no node is %q", id)
	return s.names()[i]
}

// siteName waits until a running node has its name in the site, and returns it.
func (s *testSite) siteName(name string) string {
	s.t.Helper()
	s.waitRows(formTimeout, "named", func(row lab.NodeStatus) bool { return row.Role != "" }, name)
	return s.rows()[name].Hostname
}

// stateFile returns the host path of a file in a node's state directory.
func (s *testSite) stateFile(name string, parts ...string) string {
	return filepath.Join(append([]string{s.NodeDir(name), "usr-local", ".muster"}, parts...)...)
}

func (s *testSite) logFile(name string) string {
	return filepath.Join(s.Dir(), "log", name+".log")
}

// hasLogged reports whether a node's agent log contains text.
func (s *testSite) hasLogged(name, text string) bool {
	log, err := os.ReadFile(s.logFile(name))
	return err == nil && bytes.Contains(log, []byte(text))
}

// clusterCA returns the hash of a node's K3s server CA, or "" if it has none.
func (s *testSite) clusterCA(name string) string {
	ca, err := os.ReadFile(filepath.Join(s.NodeDir(name), "var-lib-rancher", "k3s", "server", "tls", "server-ca.crt"))
	if err != nil || len(ca) == 0 {
		return ""
	}
	sum := sha256.Sum256(ca)
	return hex.EncodeToString(sum[:])
}

// waitReportedDown waits until `muster why` on every other living node names a node.
func (s *testSite) waitReportedDown(dead string, except ...string) {
	s.t.Helper()
	for _, name := range s.others(append(except, dead)...) {
		s.eventually(shortTimeout, "why in "+name+" names "+dead, func() error {
			status, err := s.status(name)
			text, _ := json.Marshal(status.Faults()) // it has just been decoded
			if err == nil && !bytes.Contains(text, []byte(s.id(dead))) {
				err = fmt.Errorf("its faults are %s", text)
			}
			return err
		})
	}
}

// coordinator waits until a node reports itself as the coordinator, and returns it.
func (s *testSite) coordinator() string {
	s.t.Helper()
	var found string
	s.eventually(shortTimeout, "a coordinator", func() error {
		for _, name := range s.names() {
			status, err := s.status(name)
			if err == nil && status.Coordinator == status.ID {
				found = name
				return nil
			}
		}
		return errors.New("no node says that it is")
	})
	return found
}

// siteState is the state of a converged site, which no crash may change.
type siteState struct {
	Site        string
	Epoch       epoch
	Assignments map[string]assignment
}

type epoch struct {
	N      int    `json:"n"`
	Init   string `json:"init"`
	CAHash string `json:"ca_hash"`
}

// waitConverged waits until the site looks like the result of an undisturbed start, and returns its state. All nodes
// are Ready in one site, with one init master, masters-1 HA masters, workers otherwise, and the first addresses of the
// range. With k3s there is one epoch and one CA.
func (s *testSite) waitConverged(timeout time.Duration, masters int, k3s bool) siteState {
	s.t.Helper()
	s.waitReady(timeout)
	out := siteState{Assignments: s.assignments()}
	var roles, wantRoles, addresses, wantAddresses []string
	for i, name := range s.names() {
		roles = append(roles, out.Assignments[name].Role)
		addresses = append(addresses, out.Assignments[name].Address)
		wantAddresses = append(wantAddresses, fmt.Sprintf("10.187.0.%d", i+1))
		switch {
		case i == 0:
			wantRoles = append(wantRoles, "master/clusterinit")
		case i < masters:
			wantRoles = append(wantRoles, "master/ha")
		default:
			wantRoles = append(wantRoles, "worker")
		}
	}
	require.ElementsMatch(s.t, wantRoles, roles)
	require.ElementsMatch(s.t, wantAddresses, addresses)
	s.eventually(shortTimeout, "every node is of the same site and sees all of it", func() error {
		out.Site = ""
		for _, name := range s.names() {
			status, err := s.status(name)
			if err != nil {
				return err
			}
			if out.Site == "" {
				out.Site = status.Site
			}
			if status.Site == "" || status.Site != out.Site || status.Members != len(out.Assignments) || !status.Quorum {
				return fmt.Errorf("%s: %+v, and another node is of %q", name, status, out.Site)
			}
			// The ledger lists a member before gossip has brought its facts.
			rows, err := s.ListNodes(s.t.Context(), name)
			if err != nil {
				return err
			}
			for _, row := range rows {
				if !row.Ready {
					return fmt.Errorf("%s lists %s as %s", name, row.Hostname, row.Phase)
				}
			}
		}
		return nil
	})
	if k3s {
		out.Epoch = s.requireOneEpoch()
		require.Equal(s.t, 1, out.Epoch.N, "the cluster was initialised once")
		s.waitKubeReady(timeout)
	}
	return out
}

// requireOneEpoch checks that all nodes know the same epoch and that every server runs
// with its CA.
func (s *testSite) requireOneEpoch() epoch {
	s.t.Helper()
	var first epoch
	for i, name := range s.names() {
		rows, err := s.ledger(name, "epoch")
		require.NoError(s.t, err)
		require.Len(s.t, rows, 1, "epoch on %s", name)
		var e epoch
		require.NoError(s.t, json.Unmarshal(rows[0].Value, &e))
		if i == 0 {
			first = e
		}
		require.Equal(s.t, first, e, "epoch on %s", name)
	}
	require.NotEmpty(s.t, first.CAHash)
	for _, name := range s.masters() {
		require.Equal(s.t, first.CAHash, s.clusterCA(name), "the CA on %s", name)
	}
	return first
}

// etcdMemberIDs is like etcdMembers, but retries until etcd responds.
func (s *testSite) etcdMemberIDs(master string) map[string]string {
	s.t.Helper()
	var ids map[string]string
	s.eventually(shortTimeout, "etcd on "+master+" answers", func() (err error) {
		ids, err = s.etcdMembers(master)
		return err
	})
	return ids
}

// requireCommit commits a decision through one node and waits until all nodes have it.
func (s *testSite) requireCommit(via, record string) {
	s.t.Helper()
	s.eventually(shortTimeout, "a decision through "+via, func() error {
		_, err := s.Exec(s.t.Context(), via, "muster", "site", "dns", "set", record, "192.0.2.1")
		return err
	})
	s.eventually(shortTimeout, "every node has the decision", func() error {
		for _, name := range s.names() {
			rows, err := s.ledger(name, "dns/"+record)
			if err != nil {
				return err
			}
			if len(rows) != 1 {
				return fmt.Errorf("%s does not have it", name)
			}
		}
		return nil
	})
}

// k3sProcesses returns the host PIDs of a node's K3s servers and agents. It skips their children, which have the same
// command line until they exec.
func (s *testSite) k3sProcesses(node lab.NodeStatus) []int {
	s.t.Helper()
	namespace, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", node.PID))
	require.NoError(s.t, err)
	entries, err := os.ReadDir("/proc")
	require.NoError(s.t, err)
	parents := map[int]int{}
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		// The process may exit at any point.
		if ns, err := os.Readlink(filepath.Join("/proc", e.Name(), "ns", "pid")); err != nil || ns != namespace {
			continue
		}
		raw, err := os.ReadFile(filepath.Join("/proc", e.Name(), "cmdline"))
		if err != nil {
			continue
		}
		args := strings.Fields(strings.ReplaceAll(string(raw), "\x00", " "))
		if len(args) > 1 && filepath.Base(args[0]) == "k3s" && (args[1] == "server" || args[1] == "agent") {
			parents[pid] = parentPID(pid)
		}
	}
	var found []int
	for pid, parent := range parents {
		if _, started := parents[parent]; !started {
			found = append(found, pid)
		}
	}
	slices.Sort(found)
	return found
}

// parentPID returns a process's parent, or 0 if the process has exited.
func parentPID(pid int) int {
	raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0
	}
	_, rest, _ := strings.Cut(string(raw), "\nPPid:")
	line, _, _ := strings.Cut(rest, "\n")
	parent, _ := strconv.Atoi(strings.TrimSpace(line))
	return parent
}
