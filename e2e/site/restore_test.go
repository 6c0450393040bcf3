package site

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
)

// snapshots returns a node's snapshots, newest first.
func (s *testSite) snapshots(name string) []api.Snapshot {
	s.t.Helper()
	all, err := lab.Call(s.t.Context(), s.Lab, name, api.GetSnapshots, nil)
	require.NoError(s.t, err)
	return all
}

// configMaps returns which of the named ConfigMaps exist.
func (s *testSite) configMaps(names ...string) (known []string, err error) {
	for _, name := range names {
		out, err := s.kubectl("get", "configmap", name, "--ignore-not-found", "-o", "name")
		if err != nil {
			return nil, err
		}
		if out != "" {
			known = append(known, name)
		}
	}
	return known, nil
}

// Three masters and two workers restore a snapshot. A node revoked since then stays revoked. The site also uploads
// K3s's own snapshots to S3, which makes K3s search the bucket for the snapshot unless that is overridden.
func TestLongRestore_RevertsClusterToSnapshot(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes, config.Masters = 5, 2
	config.K3s = map[string]any{"args": []string{"--etcd-s3", "--etcd-s3-endpoint=127.0.0.1:9", "--etcd-s3-bucket=none"}}
	s := startSite(t, 5, config)
	s.waitReady(readyTimeout)
	s.waitFormed(readyTimeout, "n1")
	masters, workers := s.masters(), s.byRole()["worker"]
	rows := s.rows()
	create := func(name string) {
		_, err := s.kubectl("create", "configmap", name)
		require.NoError(t, err)
	}
	create("before")
	t.Log(s.run(masters[1], "muster", "snapshot", "create"))
	snapshot := s.snapshots(masters[1])[0]
	require.True(t, snapshot.Keep)
	create("after")
	s.run(masters[0], "muster", "node", "revoke", rows[workers[1]].Hostname, "--yes")
	s.waitNodeDeleted(rows[workers[1]].Hostname)

	s.requireExit(api.ExitRefused, workers[0], "muster", "snapshot", "create")
	s.requireExit(api.ExitUsage, masters[0], "muster", "snapshot", "restore", snapshot.Name)
	t.Log(s.run(masters[1], "muster", "snapshot", "restore", snapshot.Name, "--dry-run"))
	t.Log(s.run(masters[1], "muster", "snapshot", "restore", snapshot.Name, "--yes"))
	s.waitReady(readyTimeout, append(masters, workers[0])...)
	s.eventually(shortTimeout, "what was in the snapshot, and nothing else", func() error {
		known, err := s.configMaps("before", "after")
		if err == nil && strings.Join(known, " ") != "before" {
			err = fmt.Errorf("there is %v", known)
		}
		return err
	})
	s.waitNodeDeleted(rows[workers[1]].Hostname)
	s.eventually(readyTimeout, "three members of etcd", func() error {
		members, err := s.etcdMembers(masters[1])
		if err == nil && len(members) != 3 {
			err = fmt.Errorf("there are %v", members)
		}
		return err
	})
	create("again")
}

// The only master's disk is lost. A worker holds an encrypted backup; given the key, it restores the backup and becomes
// the master. The site has no admin and no SSH key, so root confirms that on the other worker. The lost machine returns
// with an empty disk, and the site grows to two masters. The test starts on SQLite, under steady writes.
func TestLongRestore_WorkerRecoversOnlyMasterFromBackup(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes = 3
	s := startSite(t, 3, config)
	s.waitReady(readyTimeout)
	master, workers := s.masters()[0], s.byRole()["worker"]
	s.requireExit(api.ExitRefused, workers[0], "muster", "snapshot", "key")
	key := strings.TrimSpace(s.run(master, "muster", "snapshot", "key"))
	_, err := s.kubectl("create", "configmap", "before")
	require.NoError(t, err)
	require.NoError(t, s.checkSQLite(master))
	w := s.startWriter(master)
	s.eventually(shortTimeout, "writes are acknowledged", func() error { return w.checkCountAbove(50) })
	backedUp, written := w.snapshot(), time.Now()
	// Wait for ten more writes, which take at least two seconds, because a snapshot's timestamp is rounded down to the
	// second.
	s.eventually(shortTimeout, "writes continue", func() error { return w.checkCountAbove(backedUp.count() + 10) })
	backupNode, backup := s.backUp(master, workers, written)
	t.Log(s.run(backupNode, "muster", "snapshot", "list"), backup.Size, " bytes")
	t.Log(s.run(backupNode, "muster", "status"))
	_, err = s.kubectl("create", "configmap", "after")
	require.NoError(t, err)
	before, names := s.requireOneEpoch(), s.assignments()
	s.requireExit(api.ExitRefused, backupNode, "muster", "snapshot", "restore", backup.Name) // the master is healthy

	require.NoError(t, s.Wipe(t.Context(), master))
	restore := "muster snapshot restore " + backup.Name
	s.eventually(readyTimeout, "the master is missed", func() error {
		out, err := s.Exec(t.Context(), backupNode, strings.Fields(restore+" --dry-run")...)
		t.Log(out)
		return err
	})
	s.requireExit(api.ExitUsage, backupNode, "sh", "-c", restore+" --yes < /dev/null")
	successor, other := names[backupNode], s.others(master, backupNode)[0]
	result := s.run(backupNode, "sh", "-c", "echo "+key+" | "+restore+" --yes")
	t.Log(result)
	require.Contains(t, result, "muster site confirm "+successor.ID)
	s.waitCondition(shortTimeout, other, condition.RecoveryUnconfirmed)
	s.run(other, "muster", "site", "confirm", successor.ID)
	s.waitGeneration(other, 1)
	s.waitReady(readyTimeout, s.others(master)...)
	require.Equal(t, []string{backupNode}, s.masters())
	known, err := s.configMaps("before", "after")
	require.NoError(t, err)
	require.Equal(t, []string{"before"}, known)
	require.NoError(t, s.checkSQLite(backupNode))
	backedUp.requireNoLostWrites(backupNode)
	s.waitPoliciesEnforced()
	s.waitCondition(shortTimeout, backupNode, condition.SnapshotKeyUnsaved)
	require.Equal(t, []string{key}, strings.Fields(s.run(backupNode, "muster", "snapshot", "key"))[1:])
	s.waitNoCondition(shortTimeout, backupNode, condition.SnapshotKeyUnsaved)

	w = s.startWriter(backupNode)
	require.NoError(t, s.Start(t.Context(), master))
	s.waitReady(readyTimeout)
	require.Equal(t, []string{backupNode}, s.masters())
	require.Equal(t, before.CAHash, s.requireOneEpoch().CAHash, "the other worker never left the cluster")

	s.run(backupNode, "muster", "node", "remove", names[master].ID, "--yes") // its old identity keeps the site degraded
	s.setMasters(backupNode, 2, s.startOtherWitness())
	s.waitMasters(backupNode, 2)
	grown := w.count()
	s.eventually(shortTimeout, "writes continue on etcd", func() error { return w.checkCountAbove(grown + 10) })
	require.Error(t, s.checkSQLite(backupNode))
	require.Equal(t, before.CAHash, s.requireOneEpoch().CAHash)
	backedUp.requireNoLostWrites(s.masters()...)
	w.requireNoLostWrites(s.masters()...)
	s.waitPoliciesEnforced()
}

// backUp makes the only master take a backup, and waits until a worker has one that is newer than since.
func (s *testSite) backUp(master string, workers []string, since time.Time) (node string, backup api.Snapshot) {
	s.t.Helper()
	s.restartAgent(master) // triggers a backup, which otherwise runs every few minutes
	s.eventually(readyTimeout, "a worker has a copy", func() error {
		for _, node = range workers {
			for _, backup = range s.snapshots(node) {
				if backup.Sealed && backup.CreatedAt.After(since) {
					return nil
				}
			}
		}
		return errors.New("none has one")
	})
	return node, backup
}

// An admin is removed, and then the only master is lost. The key that the removed admin knew does not open the backup.
// Another admin restores it from a laptop, which has not contacted the site since the removal.
func TestLongRestore_FromLaptopAfterAnAdminWasRemoved(t *testing.T) {
	t.Parallel()
	config, laptop := newConfig(t), newConfig(t)
	config.MinimumNodes, laptop.NoK3s, laptop.JoinOnly = 3, true, true
	s := startSite(t, 4, config, withNodeConfig(t, "n4", laptop))
	s.waitReady(readyTimeout, "n1", "n2", "n3")
	require.NoError(t, s.KillAgent(t.Context(), "n4", unix.SIGKILL))
	master, workers := s.masters()[0], s.byRole()["worker"]
	names := s.assignments()
	bob := identitytest.FromSeed(t, 1).ID().String()
	s.run(master, "muster", "user", "add", bob, "--name", "bob", "--role", "admin")
	ada := regexp.MustCompile(`12D3Koo\w+`).FindString(s.run("n4", "muster", "login"))
	s.runWithStdin("n4", s.run(master, "muster", "user", "add", ada, "--name", "ada", "--role", "admin"),
		"muster", "login", "-", "--name", "berlin")
	oldKey := strings.TrimSpace(s.run("n4", "muster", "--site", "berlin", "snapshot", "key"))

	s.run(master, "muster", "user", "remove", "bob")
	s.waitCondition(shortTimeout, master, condition.SnapshotKeyUnsaved)
	s.createConfigMap("before")
	written := time.Now()
	hold(t, time.Second) // a snapshot's timestamp is rounded down to the second
	backupNode, backup := s.backUp(master, workers, written)
	require.NoError(t, s.Wipe(t.Context(), master))
	restore := "muster snapshot restore " + backup.Name
	s.eventually(readyTimeout, "the master is missed", func() error {
		_, err := s.Exec(t.Context(), backupNode, strings.Fields(restore+" --dry-run")...)
		return err
	})
	s.requireExit(api.ExitRefused, backupNode, "sh", "-c", "echo "+oldKey+" | "+restore+" --yes")

	t.Log(s.run("n4", strings.Fields(restore+" --yes --site berlin --node "+names[backupNode].Hostname)...))
	s.run("n4", "muster", "--site", "berlin", "login", "--replace", "--yes")
	for _, worker := range workers {
		s.waitGeneration(worker, 1)
	}
	s.waitReady(readyTimeout, workers...)
	s.waitConfigMapExists("before")
	s.run("n4", "muster", "--site", "berlin", "site", "dns", "set", "after", "192.0.2.1")
}

// The only master boots an image with a newer K3s, which migrates the datastore and then crash-loops. The previous K3s
// cannot read the migrated data, so the rollback also restores the earlier snapshot.
func TestLongRestore_RollbackRevertsMigratedDatastore(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes = 2
	config.Soak = time.Minute // on a busy host, the newer K3s serves for long enough to pass a shortened health check
	config.Extra = map[string]any{"upgrade": map[string]any{"health_deadline": "20s"}}
	s := startSite(t, 2, config, withImage(buildImage(t, "v1", nil)), func(o *siteOptions) {
		o.Binds[filepath.Dir(binaries.k3s)] = filepath.Dir(binaries.k3s)
	})
	s.waitReady(readyTimeout)
	master := s.masters()[0]
	_, err := s.kubectl("create", "configmap", "before")
	require.NoError(t, err)

	// The newer K3s is killed as soon as it serves, so that the image cannot pass its health check.
	newer := buildImage(t, "v2", map[string]string{"usr/bin/k3s": fmt.Sprintf(`#!/bin/bash
if [ "$1" = --version ]; then echo "k3s version v1.37.0+k3s1 (which ends)"; exit; fi
mkdir /run/tried || exit 1
K3SLAB_MINOR=37 %[1]s "$@" &
until %[1]s kubectl get --raw /readyz; do sleep 1; done
kill -KILL $!
exit 1
`, binaries.k3s)})
	s.run(master, "muster", "os", "upgrade", newer)
	s.run(master, "muster", "node", "reboot")
	s.eventually(readyTimeout, "the machine is back on its old image", func() error {
		var state slotState
		err := s.runJSON(master, &state, "muster", "os", "status", "-o", "json")
		if err == nil && state.Booted != "passive" {
			err = fmt.Errorf("it runs %s", state.describe())
		}
		return err
	})
	s.eventually(readyTimeout, "the cluster as it was", func() error {
		known, err := s.configMaps("before")
		if err == nil && len(known) != 1 {
			err = errors.New("it is empty")
		}
		return err
	})
	s.waitReady(readyTimeout)
	t.Log(s.run(master, "muster", "logs", "events"))
	t.Log(s.run(master, "muster", "snapshot", "list"))
}

// A master whose datastore was corrupted by a power cut rejoins the others and keeps its role. If all masters are
// corrupt, `why` names the restore command.
func TestLongDatastore_RecoversFromCorruption(t *testing.T) {
	t.Parallel()
	s := startFormed(t, threeMastersAndWorker)
	before, masters := s.assignments(), s.masters()
	s.createConfigMap("before")
	s.run(masters[0], "muster", "snapshot", "create")
	snapshot := s.snapshots(masters[0])[0]
	s.createConfigMap("after")

	s.corruptEtcd("member/snap/db", 0, masters[1])
	s.waitDatastoreMoved(masters[1])
	s.waitReady(readyTimeout)
	// etcd treats the zeros as a torn write and truncates its log. It exits only if the leader remembers that this
	// member had a longer log.
	s.moveEtcdLeader(masters[0])
	s.corruptEtcd("member/wal/*-*.wal", 4096, masters[2])
	s.waitDatastoreMoved(masters[2])
	s.waitReady(readyTimeout)
	require.Equal(t, before, s.assignments())
	s.waitConfigMapExists("after")

	s.corruptEtcd("member/snap/db", 0, masters...)
	command := "muster snapshot restore " + snapshot.Name
	s.waitCondition(readyTimeout, masters[0], condition.DatastoreCorruptRestorable, command)
	s.run(masters[0], strings.Fields(command+" --yes")...)
	s.waitReady(readyTimeout)
	s.waitConfigMapExists("before")
}

// corruptEtcd cuts the power of masters, zeroes part of an etcd file, and powers them on again.
func (s *testSite) corruptEtcd(pattern string, at int64, masters ...string) {
	s.t.Helper()
	for _, name := range masters {
		s.cutPower(name)
		files, err := filepath.Glob(filepath.Join(s.NodeDir(name), "var-lib-rancher/k3s/server/db/etcd", pattern))
		require.NoError(s.t, err)
		file, err := os.OpenFile(files[0], os.O_WRONLY, 0)
		require.NoError(s.t, err)
		_, err = file.WriteAt(make([]byte, 1<<18), at)
		require.NoError(s.t, errors.Join(err, file.Close()))
	}
	for _, name := range masters {
		require.NoError(s.t, s.Start(s.t.Context(), name))
	}
}

// waitDatastoreMoved waits until a master has moved its datastore to a backup directory.
func (s *testSite) waitDatastoreMoved(name string) {
	s.t.Helper()
	s.eventually(readyTimeout, name+" sets its datastore aside", func() error {
		_, err := os.Stat(filepath.Join(s.NodeDir(name), "var-lib-rancher/k3s/server-corrupt/db"))
		return err
	})
}
