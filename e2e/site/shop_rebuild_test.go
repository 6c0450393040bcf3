package site

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The first failover needs only pg_rewind. After the second, the former primary has the empty timeline history that a
// power cut during pg_rewind leaves.
func TestReleaseShop_RebuildsDamagedInstance(t *testing.T) {
	site, customer := startShop(t, twoMasters, newConfig(t))
	s := witnessedShop{site, customer}
	failOver := func(whileOff func(dataDir string)) (keptVolume bool) {
		lost := s.waitPrimary()
		customer.waitSelling()
		s.waitReplicaHasSales(s.instanceOn(s.others(lost)[0]))
		dataDirs := func() []string {
			dirs, err := filepath.Glob(s.NodeDir(lost) + "/var-lib-rancher/k3s/storage/*/pgdata")
			require.NoError(t, err)
			return dirs
		}
		before := dataDirs()
		require.Len(t, before, 1)
		// Crash recovery, which precedes the rewind, then needs no earlier timeline.
		_, err := s.kubectl("exec", "--namespace=shop", s.instanceOn(lost), "--container=postgres", "--",
			"psql", "-c", "SELECT pg_switch_wal()", "-c", "CHECKPOINT")
		require.NoError(t, err)
		s.sellsAfter("the primary loses power", func() { require.NoError(t, s.kill(lost)) })
		whileOff(before[0])
		s.sellsAfter("it returns", func() {
			require.NoError(t, s.Start(t.Context(), lost))
			s.waitReady(readyTimeout)
			s.waitPrimary()
		})
		s.waitReplicaHasSales(s.instanceOn(lost))
		s.waitWhy(readyTimeout, lost, "The site is healthy")
		return assert.ObjectsAreEqual(before, dataDirs())
	}

	require.True(t, failOver(func(string) {}), "an instance that could be rewound was rebuilt")
	require.False(t, failOver(func(dataDir string) {
		files, err := filepath.Glob(dataDir + "/pg_wal/*.history")
		require.NoError(t, err)
		require.NotEmpty(t, files)
		for _, file := range files {
			require.NoError(t, os.Truncate(file, 0))
		}
	}), "the damaged volume is still in use")
	sold := customer.receipts()
	assert.Subset(t, customer.stored(), sold)
}

func TestRebuildScript_MarksOnlyDamagedInstance(t *testing.T) {
	t.Parallel()
	// run returns the log of a run of pg_rewind. The messages are those of PostgreSQL 15.
	run := func(failures ...string) string {
		const line = `{"logger": "pg_rewind", "msg": %q}` + "\n"
		log := fmt.Sprintf(line, "pg_rewind: connected to server")
		for _, failure := range failures {
			log += fmt.Sprintf(line, "pg_rewind: error: could not "+failure)
		}
		return log + `{"msg": "startup probe failing"}` + "\nnot JSON\n1\n"
	}
	emptyHistory := run("find common ancestor of the source and target cluster's timelines")
	emptyWAL := run(`read file "/pgdata/pg_wal/000000010000000000000004": read 0 of 8192`, "read WAL record at 0/4000090")
	replacedWAL := run("find previous WAL record at 0/30020F8: invalid record length at 0/30020F8: wanted 24, got 0")
	missingWAL := run(`restore file "000000010000000000000003" from archive`, "find previous WAL record at 0/30020F8")
	const (
		podTemplate = `{"metadata": {"name": %q, "uid": "uid-%[1]s", "labels": {"cnpg.io/instanceRole": %q}},
			"status": {"conditions": [{"type": "Ready", "status": %q}]}}`
		curl = `#!/bin/bash
			case "$*" in
			*labelSelector*) echo "$PODS" ;;
			*/db-2/log*) echo "$LOG"; exit "$LOG_STATUS" ;;
			*'/db-2 --request PATCH'*'"uid-db-2"'*) ;;
			*) exit 22 ;;
			esac`
	)
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(dir+"/curl", []byte(curl), 0o700))
	for _, c := range []struct {
		name, primaryReady, replicaReady, log string
		logStatus                             int
		isMarked                              bool
	}{
		{"empty history", "True", "False", emptyHistory, 0, true},
		{"empty WAL", "True", "False", emptyWAL, 0, true},
		{"the primary's WAL", "True", "False", replacedWAL, 0, true},
		{"missing WAL", "True", "False", strings.Repeat(missingWAL, 4), 0, false},
		{"a later run has not failed", "True", "False", emptyHistory + run(), 0, false},
		{"another program's message", "True", "False", strings.ReplaceAll(emptyHistory, `"pg_rewind"`, `"postgres"`), 0, false},
		{"no rewind", "True", "False", "", 0, false},
		{"the log is cut off", "True", "False", emptyHistory, 28, false},
		{"the primary is not ready", "False", "False", emptyHistory, 0, false},
		{"the instance is ready", "True", "True", emptyHistory, 0, false},
	} {
		pods := fmt.Sprintf(podTemplate, "db-1", "primary", c.primaryReady) + "," +
			fmt.Sprintf(podTemplate, "db-2", "replica", c.replicaReady)
		cmd := exec.CommandContext(t.Context(), "bash", shopExample+"/till/rebuild.sh")
		cmd.Env = []string{
			"PATH=" + dir + ":" + os.Getenv("PATH"), "NAMESPACE=shop", `PODS={"items": [` + pods + `]}`,
			"LOG=" + c.log, fmt.Sprint("LOG_STATUS=", c.logStatus),
		}
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s: %s", c.name, out)
		assert.Equal(t, c.isMarked, strings.Contains(string(out), "copy db-2"), "%s: %s", c.name, out)
	}
}
