package site

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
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
		before := s.dataDirs(lost)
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
		return slices.Equal(before, s.dataDirs(lost))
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

// dataDirs returns the host's paths of the PostgreSQL data directories on a node. A new volume has a new path.
func (s *postgresSite) dataDirs(node string) []string {
	dirs, err := filepath.Glob(s.NodeDir(node) + "/var-lib-rancher/k3s/storage/*/pgdata")
	require.NoError(s.t, err)
	return dirs
}

// rebuildByHand runs the guide's command for the replica on a node, and waits until the operator has copied it again.
func (s *postgresSite) rebuildByHand(node string) {
	s.t.Helper()
	steps := readPage(s.t, "examples/shop-application")
	i := slices.IndexFunc(steps, func(step guideStep) bool { return strings.Contains(step.command, "unrecoverable") })
	require.GreaterOrEqual(s.t, i, 0, "the guide has no such command")
	before := s.dataDirs(node)
	require.Len(s.t, before, 1)
	_, err := s.kubectl(strings.Fields(strings.Replace(steps[i].command, "NAME", s.instanceOn(node), 1))[1:]...)
	require.NoError(s.t, err)
	s.eventually(readyTimeout, "the replica has a new volume", func() error {
		if dirs := s.dataDirs(node); len(dirs) != 1 || dirs[0] == before[0] {
			return fmt.Errorf("the data directories are %q", dirs)
		}
		return nil
	})
	s.waitPrimary()
}

// The logs come from the pg_rewind of the example's image, so the test fails if a new version rewords its errors.
func TestLongRebuildScript_MarksOnlyDamagedInstance(t *testing.T) {
	t.Parallel()
	systemtest.Needs(t, "root")
	var outputs map[string]string
	require.NoError(t, json.Unmarshal([]byte(runBuildScript(t, "../fixtures/shop/run", "rewind.sh")), &outputs))
	require.Contains(t, outputs["intact"], "Done!")
	require.Contains(t, outputs["missing old WAL"], "error: could not restore file")
	require.Contains(t, outputs["interrupted rewind"], "error: could not restore file")
	require.Contains(t, outputs["unreadable WAL"], "error: could not read WAL record")
	// logOf returns an instance's log after a run of pg_rewind in each of the given states.
	logOf := func(states ...string) (log string) {
		for _, state := range states {
			require.Contains(t, outputs, state)
			for line := range strings.Lines(outputs[state]) {
				log += fmt.Sprintf(`{"logger": "pg_rewind", "msg": %q}`+"\n", strings.TrimSpace(line))
			}
			log += `{"msg": "startup probe failing"}` + "\nnot JSON\n1\n"
		}
		return log
	}
	damaged := logOf("interrupted rewind")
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
		{"interrupted rewind", "True", "False", damaged, 0, true},
		{"empty history", "True", "False", logOf("empty history"), 0, true},
		{"empty WAL", "True", "False", logOf("empty WAL"), 0, true},
		{"empty old WAL", "True", "False", logOf("empty old WAL"), 0, true},
		{"zeroed old WAL", "True", "False", logOf("zeroed old WAL"), 0, true},
		{"missing old WAL", "True", "False", strings.Repeat(logOf("missing old WAL"), 4), 0, false},
		{"unreadable WAL", "True", "False", logOf("unreadable WAL"), 0, false},
		{"a later run has not failed", "True", "False", logOf("empty history", "intact"), 0, false},
		{"another program's message", "True", "False", strings.ReplaceAll(damaged, `"pg_rewind"`, `"postgres"`), 0, false},
		{"no rewind", "True", "False", "", 0, false},
		{"the log is cut off", "True", "False", damaged, 28, false},
		{"the primary is not ready", "False", "False", damaged, 0, false},
		{"the instance is ready", "True", "True", damaged, 0, false},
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
