package site

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/e2e/internal/nodefiles"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/internal/repair/repairtest"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/node/rescue"
	"github.com/muster-edge/muster/roles"
)

// Each case boots a master with one damaged file. The node must heal, or the laptop must be told a command that heals it.
// Select cases with -run 'TestLongDamage_StateFiles/1-box/emptied/identity'.
func TestLongDamage_StateFiles(t *testing.T) { testDamage(t, false) }

func TestLongDamage_KubernetesFiles(t *testing.T) { testDamage(t, true) }

// kubernetesFiles are the files that only a node with Kubernetes has. Some exist only with SQLite, or with etcd.
var kubernetesFiles = []string{
	"usr-local/.muster/cluster.json",
	"usr-local/.muster/etcd.json",
	"var-lib-rancher/k3s/server/db/muster.json",
	"var-lib-rancher/k3s/server/db/state.db",
	"var-lib-rancher/k3s/server/db/state.db-wal",
	"var-lib-rancher/k3s/server/db/etcd/member/snap/db",
	"var-lib-rancher/k3s/server/db/etcd/member/wal/*.wal",
	"var-lib-rancher/k3s/snapshots/*/snapshot.json",
	"var-lib-rancher/k3s/snapshots/*/sealed.age",
	"var-lib-rancher/k3s/agent/containerd/io.containerd.metadata.v1.bolt/meta.db",
	"var-lib-kubelet/cpu_manager_state",
}

const (
	damagedNode = "n1"
	salesFile   = "/var/lib/rancher/k3s/storage/pvc-1/sales"
)

func testDamage(t *testing.T, kubernetes bool) {
	t.Parallel()
	for _, boxes := range []int{1, 3} {
		for _, kind := range repairtest.Faults {
			t.Run(fmt.Sprintf("%d-box/%s", boxes, kind), func(t *testing.T) {
				t.Parallel()
				// The cases share a shop for as long as it heals.
				s, healed := startAgedShop(t, boxes, kubernetes), true
				for _, file := range s.filesFor(kind) {
					if !healed {
						require.NoError(t, s.Kill(t.Context()))
						s.releaseCPU()
						s = startAgedShop(t, boxes, kubernetes)
					}
					healed = t.Run(strings.ReplaceAll(file, "/", ":"), func(t *testing.T) { s.testCase(t, file, kind) })
				}
			})
		}
	}
}

// agedShop is a shop with a history: it has removed the admin bob, and replaced its token.
type agedShop struct {
	*remoteShop
	kubernetes bool
	before     api.Status
	bob        string
	older      map[string][]byte // the files from when bob was an admin
	writes     int               // to the ledger
	// undo reverses the last case's damage if the node has ignored it, so that only one file is ever damaged.
	undo func() error
}

func startAgedShop(t *testing.T, boxes int, kubernetes bool) *agedShop {
	shop := startRemoteShop(t, boxes, kubernetes, withLoad(150))
	s := &agedShop{remoteShop: shop, kubernetes: kubernetes, older: map[string][]byte{}}
	s.undo = func() error { return nil }
	_, s.bob = s.addAdmin("bob")
	if kubernetes {
		s.run(damagedNode, "sh", "-ec", `mkdir -p "${0%/*}"; echo 42 >"$0"; sync "$0"`, salesFile)
		s.run(damagedNode, "k3s", "kubectl", "create", "configmap", "till")
		s.run(damagedNode, "muster", "snapshot", "create")
	}
	for _, file := range s.files() {
		s.older[file] = s.read(file)
	}
	s.run(damagedNode, "muster", "user", "remove", "bob")
	s.run(damagedNode, "muster", "token", "rotate", "--yes")
	var err error
	s.before, err = s.status(damagedNode)
	require.NoError(t, err)
	s.eventually(readyTimeout, "the shop is healthy", func() error { return s.checkHealed(t.Context()) })
	return s
}

func (s *agedShop) files() []string {
	if s.kubernetes {
		return slices.Clone(kubernetesFiles)
	}
	return nodefiles.StateFiles(s.NodeDir(damagedNode))
}

// read returns nil if the node lacks the file.
func (s *agedShop) read(file string) []byte {
	content, _ := os.ReadFile(nodefiles.Find(s.NodeDir(damagedNode), file))
	return content
}

// filesFor returns the files that a kind of damage changes. It logs those of the surface file that the node lacks.
func (s *agedShop) filesFor(kind repairtest.Fault) []string {
	surface, err := os.ReadFile("../repo/testdata/surface.txt")
	require.NoError(s.t, err)
	_, section, found := strings.Cut(string(surface), "## state files")
	require.True(s.t, found)
	section, _, _ = strings.Cut(section, "\n\n")
	present := append(nodefiles.StateFiles(s.NodeDir(damagedNode)), kubernetesFiles...)
	s.t.Log("not on this node's disk:", slices.DeleteFunc(strings.Split(section, "\n")[1:], func(name string) bool {
		return slices.ContainsFunc(present, func(file string) bool { return path.Base(file) == name })
	}))
	return slices.DeleteFunc(s.files(), func(file string) bool {
		now, older := s.read(file), s.older[file]
		hasNoPast := older == nil || bytes.Equal(older, now)
		return len(now) == 0 || (kind == repairtest.Reverted && hasNoPast)
	})
}

func (s *agedShop) testCase(t *testing.T, file string, kind repairtest.Fault) {
	ctx, logged := t.Context(), len(s.agentLog(damagedNode))
	require.NoError(t, s.Kill(ctx, damagedNode))
	journal := repair.Journal{Dir: s.stateFile(damagedNode)}
	require.NoError(t, errors.Join(s.undo(), os.RemoveAll(journal.Path())))                         // the cases are days apart
	if target, intact := nodefiles.Find(s.NodeDir(damagedNode), file), s.read(file); target != "" { // or the cut has lost it
		require.NoError(t, kind.Damage(target, 0.5, s.older[file]))
		damaged := s.read(file)
		s.undo = func() error {
			if s.kubernetes || !bytes.Equal(s.read(file), damaged) {
				return nil
			}
			return os.WriteFile(target, intact, 0o600)
		}
	}
	require.NoError(t, s.Start(ctx, damagedNode))
	booted := time.Now()
	if err := s.heal(t); err != nil {
		t.Fatalf("%v\n%s\n%s", err, s.collectWhy(), s.agentLog(damagedNode)[logged:])
	}
	t.Logf("healed after %s", time.Since(booted).Round(time.Second))
	for _, r := range journal.Recent() {
		t.Logf("repaired %s: %s", r.Subject, r.Cause)
	}
}

var agentFailed = regexp.MustCompile(`^lab: the agent exited: exit status [1-9]`)

// heal waits until the node has healed. If the laptop is told of lost data, it runs the remedy, once.
func (s *agedShop) heal(t *testing.T) error {
	ctx, deadline, hasRemedied := t.Context(), time.Now().Add(shortTimeout), false
	if s.kubernetes {
		deadline = time.Now().Add(2 * shortTimeout)
	}
	needsAdmin := func(r condition.Report) bool {
		return r.Type == condition.TypeDataCorrupt && printedCommand.MatchString(r.Remedy.Text)
	}
	for {
		err := s.checkHealed(ctx)
		if err == nil || time.Now().After(deadline) || agentFailed.MatchString(lastLine(s.agentLog(damagedNode))) {
			return err
		}
		if status, _ := s.status(damagedNode); !hasRemedied && slices.ContainsFunc(status.Conditions, needsAdmin) {
			why, _ := s.laptop.run(ctx, "", "--site shop why") // it fails for a degraded site
			if command := printedCommand.FindStringSubmatch(why); command != nil {
				out, err := s.laptop.run(ctx, "", command[1]+" --yes")
				t.Logf("%s\n$ muster %s\n%s", why, command[1], out)
				if err != nil {
					return err
				}
				hasRemedied = true
			}
		}
		if err := process.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// checkHealed checks that the same node works with all its data, and that only anna can reach it, also in rescue mode.
func (s *agedShop) checkHealed(ctx context.Context) error {
	switch status, err := s.status(damagedNode); {
	case err != nil:
		return err
	case status.ID != s.before.ID, status.Site != s.before.Site:
		return fmt.Errorf("it is node %q of site %q", status.ID, status.Site)
	case status.Phase != api.PhaseRunning, status.Health.Verdict() != api.SiteHealthy:
		return fmt.Errorf("it is %s, and its site is %s", status.Phase, status.Health.Verdict())
	case len(status.Voters) != len(s.names()):
		return fmt.Errorf("the voters are %v", status.Voters)
	}
	if err := s.checkLedger(ctx); err != nil {
		return err
	}
	f, err := rescue.Read(s.NodeDir(damagedNode) + "/oem")
	if _, hasBob := f.Users[roles.NodeID(s.bob)]; hasBob || len(f.Users) != 1 {
		return errors.Join(err, fmt.Errorf("rescue mode accepts %v", f.Users))
	}
	if s.kubernetes {
		check := `grep 42 "$0" && k3s kubectl get configmap till`
		if len(s.names()) == 1 { // otherwise the pod may be elsewhere
			check += ` && grep -qa 'core[d]ns' /proc/[0-9]*/cmdline`
		}
		if _, err := s.Exec(ctx, damagedNode, "sh", "-c", check, salesFile); err != nil {
			return err
		}
	}
	_, err = s.listedAs(ctx, fleet.StateHealthy)
	return err
}

// checkLedger checks that the node has every acknowledged write, and accepts another.
func (s *agedShop) checkLedger(ctx context.Context) error {
	if records, err := s.ledger(damagedNode, "dns/"); err != nil || len(records) < s.writes {
		return errors.Join(err, fmt.Errorf("it has %d of %d writes", len(records), s.writes))
	}
	if users, err := s.ledger(damagedNode, roles.UserKey(roles.NodeID(s.bob))); err != nil || len(users) > 0 {
		return errors.Join(err, errors.New("bob is a user"))
	}
	request := api.DNSRequest{Name: fmt.Sprintf("till-%d.test", s.writes), Addresses: []string{"10.1.0.1"}}
	if _, err := lab.Call(ctx, s.Lab, damagedNode, api.SetDNS, request); err != nil {
		return err
	}
	s.writes++
	return nil
}
