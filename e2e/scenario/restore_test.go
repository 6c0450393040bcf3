package scenario

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/deploy/lab"
)

// snapshots returns those on a node, the newest first.
func (s *testSite) snapshots(name string) (all []api.Snapshot) {
	s.t.Helper()
	require.NoError(s.t, s.askJSON(name, &all, "muster", "cluster", "snapshot", "list", "-o", "json"))
	return all
}

// configMaps returns which of these names the cluster knows.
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

// Three masters and two workers go back to a snapshot. Who was revoked since stays out. The site also uploads
// K3s's own snapshots to S3, which makes K3s look for a snapshot in the bucket unless it is told otherwise.
func TestLongS37TheClusterGoesBackToASnapshot(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes, config.Masters = 5, 2
	config.K3s = map[string]any{"args": []string{"--etcd-s3", "--etcd-s3-endpoint=127.0.0.1:9", "--etcd-s3-bucket=none"}}
	s := site(t, 5, config, hollow)
	s.waitReady(readyTime)
	s.formed(readyTime, "n1")
	masters, workers := s.masters(), s.byRole()["worker"]
	rows := s.rows()
	create := func(name string) {
		_, err := s.kubectl("create", "configmap", name)
		require.NoError(t, err)
	}
	create("before")
	t.Log(s.run(masters[1], "muster", "cluster", "snapshot"))
	taken := s.snapshots(masters[1])[0]
	require.True(t, taken.Keep)
	create("after")
	s.run(masters[0], "muster", "node", "revoke", rows[workers[1]].Hostname, "--yes")
	s.waitForgotten(rows[workers[1]].Hostname)

	s.refused(api.ExitRefused, workers[0], "muster", "cluster", "snapshot")
	s.refused(api.ExitUsage, masters[0], "muster", "cluster", "restore", taken.Name)
	t.Log(s.run(masters[1], "muster", "cluster", "restore", taken.Name))
	t.Log(s.run(masters[1], "muster", "cluster", "restore", taken.Name, "--yes"))
	s.waitReady(readyTime, append(masters, workers[0])...)
	s.eventually(soonTime, "what was in the snapshot, and nothing else", func() error {
		known, err := s.configMaps("before", "after")
		if err == nil && strings.Join(known, " ") != "before" {
			err = fmt.Errorf("there is %v", known)
		}
		return err
	})
	s.waitForgotten(rows[workers[1]].Hostname)
	s.eventually(readyTime, "three members of etcd", func() error {
		members, err := s.etcdMembers(masters[1])
		if err == nil && len(members) != 3 {
			err = fmt.Errorf("there are %v", members)
		}
		return err
	})
	create("again")
}

// The disk of the only master is lost. The worker keeps a copy of the datastore that it cannot read: with the key it
// becomes the master, with all that was there when the copy was taken. The machine comes back with an empty disk,
// and the site grows to two masters. All this happens on SQLite, under steady writes.
func TestLongTheOnlyMasterIsLostAndItsClusterIsNot(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes = 3
	s := site(t, 3, config, hollow)
	s.waitReady(readyTime)
	master, workers := s.masters()[0], s.byRole()["worker"]
	s.refused(api.ExitRefused, workers[0], "muster", "cluster", "snapshot", "key")
	key := strings.TrimSpace(s.run(master, "muster", "cluster", "snapshot", "key"))
	_, err := s.kubectl("create", "configmap", "before")
	require.NoError(t, err)
	require.NoError(t, s.keepsSQLite(master))
	w := s.writeAllTheTime(master)
	s.eventually(soonTime, "writes are acknowledged", func() error { return w.moreThan(50) })
	backedUp, written := w.snapshot(), time.Now()
	// Ten writes take two seconds or more, and a snapshot's time is rounded down to the second.
	s.eventually(soonTime, "writes continue", func() error { return w.moreThan(backedUp.count() + 10) })
	s.restartAgent(master) // which copies at once, and else every few minutes
	keeper, kept := "", api.Snapshot{}
	s.eventually(readyTime, "a worker has a copy", func() error {
		for _, keeper = range workers {
			for _, kept = range s.snapshots(keeper) {
				if kept.Sealed && kept.Taken.After(written) {
					return nil
				}
			}
		}
		return errors.New("none has one")
	})
	t.Log(s.run(keeper, "muster", "cluster", "snapshot", "list"), kept.Size, " bytes")
	t.Log(s.run(keeper, "muster", "status"))
	_, err = s.kubectl("create", "configmap", "after")
	require.NoError(t, err)
	before := s.oneCluster()
	s.refused(api.ExitRefused, keeper, "muster", "cluster", "restore", kept.Name) // the master is well

	require.NoError(t, s.Wipe(t.Context(), master))
	restore := "muster cluster restore " + kept.Name
	s.eventually(readyTime, "the master is missed", func() error {
		out, err := s.Exec(t.Context(), keeper, strings.Fields(restore)...)
		t.Log(out)
		return err
	})
	s.refused(api.ExitUsage, keeper, "sh", "-c", restore+" --yes < /dev/null")
	t.Log(s.run(keeper, "sh", "-c", "echo "+key+" | "+restore+" --yes"))
	s.waitReady(readyTime, s.others(master)...)
	require.Equal(t, []string{keeper}, s.masters())
	known, err := s.configMaps("before", "after")
	require.NoError(t, err)
	require.Equal(t, []string{"before"}, known)
	require.NoError(t, s.keepsSQLite(keeper))
	backedUp.nothingIsLost(keeper)

	w = s.writeAllTheTime(keeper)
	require.NoError(t, s.Start(t.Context(), master))
	s.waitReady(readyTime)
	require.Equal(t, []string{keeper}, s.masters())
	require.Equal(t, before.CAHash, s.oneCluster().CAHash, "the other worker never left the cluster")

	s.run(keeper, "muster", "policy", "set", "master_nodes=1")
	s.waitMasters(keeper, 2)
	grown := w.count()
	s.eventually(soonTime, "writes continue on etcd", func() error { return w.moreThan(grown + 10) })
	require.Error(t, s.keepsSQLite(keeper))
	require.Equal(t, before.CAHash, s.oneCluster().CAHash)
	backedUp.nothingIsLost(s.masters()...)
	w.nothingIsLost(s.masters()...)
}

// The only master tries an image with a newer K3s, which changes the datastore and then ends again and again. The
// machine goes back to the image before, whose K3s does not read what is there now, and to the snapshot from before.
func TestLongS25TheOnlyMasterSurvivesAK3sThatChangesItsData(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes = 2
	config.Beside = map[string]any{"upgrade": map[string]any{"health_deadline": "20s"}}
	s := site(t, 2, config, hollow, withImage(image(t, "v1", nil)), func(o *lab.Options) {
		o.Binds[filepath.Dir(binaries.k3s)] = filepath.Dir(binaries.k3s)
	})
	s.waitReady(readyTime)
	master := s.masters()[0]
	_, err := s.kubectl("create", "configmap", "before")
	require.NoError(t, err)

	// The newer K3s is killed as soon as it serves, so that the image cannot pass its health check.
	newer := image(t, "v2", map[string]string{"usr/bin/k3s": fmt.Sprintf(`#!/bin/bash
if [ "$1" = --version ]; then echo "k3s version v1.37.0+k3s1 (which ends)"; exit; fi
mkdir /run/tried || exit 1
K3SLAB_MINOR=37 %[1]s "$@" &
until %[1]s kubectl get --raw /readyz; do sleep 1; done
kill -KILL $!
exit 1
`, binaries.k3s)})
	s.run(master, "muster", "upgrade", "--source", newer)
	s.run(master, "muster", "reboot")
	s.eventually(readyTime, "the machine is back on its old image", func() error {
		var state slots
		err := s.askJSON(master, &state, "muster", "state", "-o", "json")
		if err == nil && state.Booted != "passive" {
			err = fmt.Errorf("it runs %s", state.runs())
		}
		return err
	})
	s.eventually(readyTime, "the cluster as it was", func() error {
		known, err := s.configMaps("before")
		if err == nil && len(known) != 1 {
			err = errors.New("it is empty")
		}
		return err
	})
	s.waitReady(readyTime)
	t.Log(s.run(master, "muster", "events"))
	t.Log(s.run(master, "muster", "cluster", "snapshot", "list"))
}

// A power cut has damaged the datastore of a master. It joins the others anew, as what it was. Where no master has data
// that are sound, `why` names the way back.
func TestLongADamagedDatastoreMendsItself(t *testing.T) {
	t.Parallel()
	s := site(t, 4, haSite(t), hollow)
	s.waitReady(readyTime)
	s.formed(readyTime, "n1")
	before, masters := s.standings(), s.masters()
	s.store("before")
	s.run(masters[0], "muster", "cluster", "snapshot")
	taken := s.snapshots(masters[0])[0]
	s.store("after")

	s.damage("member/snap/db", 0, masters[1])
	s.waitKept(masters[1])
	s.waitReady(readyTime)
	// etcd takes the zeros for a torn write and truncates its log. It exits only if the leader remembers a longer one.
	s.moveEtcdLeader(masters[0])
	s.damage("member/wal/*-*.wal", 4096, masters[2])
	s.waitKept(masters[2])
	s.waitReady(readyTime)
	require.Equal(t, before, s.standings())
	s.stored("after")

	s.damage("member/snap/db", 0, masters...)
	command := "muster cluster restore " + taken.Name + " --yes"
	s.waitWhy(readyTime, masters[0], "the datastore is damaged", command)
	s.run(masters[0], strings.Fields(command)...)
	s.waitReady(readyTime)
	s.stored("before")
}

// damage cuts the power of masters, and puts zeros into a file of their etcd before they are powered on again.
func (s *testSite) damage(pattern string, at int64, masters ...string) {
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

// waitKept waits until a master has set its datastore aside.
func (s *testSite) waitKept(name string) {
	s.t.Helper()
	s.eventually(readyTime, name+" sets its datastore aside", func() error {
		_, err := os.Stat(filepath.Join(s.NodeDir(name), "var-lib-rancher/k3s/server-damaged/db"))
		return err
	})
}
