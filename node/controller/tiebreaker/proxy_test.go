package tiebreaker

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/p2p/witness"
)

// TestMain runs the test binary as the proxy process when a [Proxy] starts it.
func TestMain(m *testing.M) {
	if len(os.Args) == 4 && os.Args[2] == ProxyCommand {
		if err := ServeProxy(context.Background(), "/nowhere/", os.Args[3], func() error { return nil }); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

func TestTiebreakerProxy_SurvivesAgentRestarts(t *testing.T) {
	key := controllertest.NewIdentity(t)
	spec, err := witness.NewSpec(key, "192.0.2.1:4849")
	require.NoError(t, err)
	dir, vote := t.TempDir(), witness.NewCredential(spec, key, []byte("ballot"), "")
	agent := func() *Proxy { return &Proxy{Dir: dir, Log: slog.New(slog.DiscardHandler)} }

	first := agent()
	require.NoError(t, first.Ensure("3", spec, vote))
	process := first.pid
	require.True(t, isAlive(process))
	require.NoError(t, first.Ensure("3", spec, vote))
	require.Equal(t, process, first.pid)
	next := agent()
	require.NoError(t, next.Ensure("3", spec, vote))
	require.Zero(t, next.pid, "the process of the agent before goes on")

	require.NoError(t, next.Ensure("4", spec, vote), "another third member")
	require.True(t, isAlive(next.pid))
	requireExits(t, process)

	require.NoError(t, agent().Ensure("", spec, vote))
	require.NoError(t, agent().Stop())
	requireExits(t, next.pid)
	log, err := os.ReadFile(filepath.Join(dir, proxyLogFile))
	require.NoError(t, err)
	require.NotContains(t, string(log), "internal command")
}

// isAlive reports whether a process exists and is not a zombie.
func isAlive(pid int) bool {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return err == nil && !strings.Contains(string(text), ") Z ")
}

func requireExits(t *testing.T, pid int) {
	t.Helper()
	require.Eventually(t, func() bool { return !isAlive(pid) }, time.Minute, 20*time.Millisecond)
}
