package lab

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
)

func TestLabNew_RejectsInvalidOptionsWithoutWriting(t *testing.T) {
	for name, opts := range map[string]Options{
		"too many nodes":             {Nodes: MaxNodes + 1},
		"negative nodes":             {Nodes: -1},
		"bad bridge":                 {Bridge: "Büro"},
		"long bridge":                {Bridge: "abcdefghijklmnop"},
		"config for an unknown node": {Nodes: 2, NodeConfig: map[string][]byte{"n3": nil}},
		"config for an invalid name": {NodeConfig: map[string][]byte{"n01": nil}},
		"unknown goal":               {Until: "done"},
		"negative timeout":           {Timeout: -time.Second},
		"no such k3s":                {K3s: "/no/such/k3s"},
		"k3s is not executable":      {K3s: "parse_test.go"},
		"relative bind":              {Binds: map[string]string{"/x": "y"}},
	} {
		t.Run(name, func(t *testing.T) {
			opts.Dir = filepath.Join(t.TempDir(), "lab")
			_, err := New(opts)
			require.ErrorIs(t, err, ErrUsage)
			_, err = os.Stat(opts.Dir)
			require.ErrorIs(t, err, os.ErrNotExist)
		})
	}
}

func TestLabOpen_SuggestsLabUpWhenMissing(t *testing.T) {
	_, err := Open(t.TempDir())
	require.ErrorIs(t, err, ErrNotUp)
	require.ErrorContains(t, err, "muster lab up")
}

func TestParsePartition_ParsesGroups(t *testing.T) {
	groups, err := ParsePartition("n1, n2|n3|n10")
	require.NoError(t, err)
	require.Equal(t, [][]string{{"n1", "n2"}, {"n3"}, {"n10"}}, groups)
	for _, text := range []string{"", "n1", "n1|", "|n1", "n1,|n2", "n1|x", "n0|n1", "n1|n999"} {
		_, err := ParsePartition(text)
		require.ErrorIs(t, err, ErrUsage, text)
	}
}

func FuzzParsePartition(f *testing.F) {
	f.Add("n1,n2|n3")
	f.Add("n1|n1||,")
	f.Fuzz(func(t *testing.T, text string) {
		groups, err := ParsePartition(text)
		if err != nil {
			require.Nil(t, groups)
			return
		}
		require.GreaterOrEqual(t, len(groups), 2)
		for _, group := range groups {
			require.NotEmpty(t, group)
		}
	})
}

func TestParseClaim_IgnoresUnrelatedSockets(t *testing.T) {
	c, ok := parseClaim("@muster-lab/net/57/office")
	require.True(t, ok)
	require.Equal(t, claim{subnet: 57, bridge: "office", socket: "@muster-lab/net/57/office"}, c)
	for _, socket := range []string{
		"", "/run/x", "@muster-lab/lock", "@muster-lab/net/", "@muster-lab/net/300/", "@muster-lab/net/x/y",
		"@muster-lab/net/7",
	} {
		_, ok := parseClaim(socket)
		require.False(t, ok, socket)
	}
}

func TestFreeSubnet_SkipsClaimedSubnets(t *testing.T) {
	first, err := freeSubnet("/some/dir", nil)
	require.NoError(t, err)
	second, err := freeSubnet("/some/dir", []claim{{subnet: first}})
	require.NoError(t, err)
	require.NotEqual(t, first, second)
	var all []claim
	for i := range 255 {
		all = append(all, claim{subnet: i})
	}
	_, err = freeSubnet("/some/dir", all)
	require.Error(t, err)
}

func TestReachedMilestones_UseNodesOwnRow(t *testing.T) {
	self, peer, lost := api.Node{Path: "self"}, api.Node{Path: "direct"}, api.Node{Path: "none"}
	member := api.Node{Path: "self", Role: "worker", Address: "10.1.0.1"}
	ready := member
	ready.Ready = true
	for name, c := range map[string]struct {
		rows []api.Node
		want []Milestone
	}{
		"nobody":                 {nil, nil},
		"others only":            {[]api.Node{peer, peer}, nil},
		"alone":                  {[]api.Node{self}, nil},
		"both":                   {[]api.Node{peer, self}, []Milestone{MilestoneSeen}},
		"peer unreachable":       {[]api.Node{self, lost}, nil},
		"role, peer unreachable": {[]api.Node{member, lost}, []Milestone{MilestoneRoles}},
		"ready":                  {[]api.Node{ready, peer}, []Milestone{MilestoneSeen, MilestoneRoles, MilestoneReady}},
	} {
		t.Run(name, func(t *testing.T) { require.Equal(t, c.want, reachedMilestones(c.rows, 2)) })
	}
}

func TestProcessID_NeverSignalsRecycledPID(t *testing.T) {
	sleeper := exec.Command("sleep", "1000")
	require.NoError(t, sleeper.Start())
	p, err := processIDOf(sleeper.Process.Pid)
	require.NoError(t, err)
	require.True(t, p.isAlive())

	earlier := processID{PID: p.PID, Start: p.Start - 1}
	require.False(t, earlier.isAlive())
	_, err = earlier.open()
	require.ErrorIs(t, err, os.ErrProcessDone)
	require.NoError(t, earlier.kill(t.Context()))
	require.True(t, p.isAlive())

	require.NoError(t, p.kill(t.Context()))
	require.False(t, p.isAlive())
	require.NoError(t, p.kill(t.Context()), "kill is idempotent")
	require.Error(t, sleeper.Wait()) // already reaped
}

// exitMainThreadEnv makes the test binary end its main thread and leave the others running.
const exitMainThreadEnv = "LAB_TEST_EXIT_MAIN_THREAD"

// Only init functions are certain to run on the main thread.
func init() {
	if os.Getenv(exitMainThreadEnv) != "" {
		unix.RawSyscallNoError(unix.SYS_EXIT, 0, 0, 0)
	}
}

// A rebooting node passes through this state when its PID 1 calls exec on another thread.
func TestProcessID_IsAliveWhileOnlyMainThreadHasExited(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe")
	cmd.Env = []string{exitMainThreadEnv + "=1"}
	require.NoError(t, cmd.Start())
	p, err := processIDOf(cmd.Process.Pid)
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.PID))
		return err == nil && strings.Contains(string(status), "(zombie)")
	}, time.Minute, pollInterval)
	require.True(t, p.isAlive())

	require.NoError(t, cmd.Process.Kill())
	require.Eventually(t, func() bool { return !p.isAlive() }, time.Minute, pollInterval, "it is not reaped yet")
	require.Error(t, cmd.Wait())
}

func TestLab_SerializesConcurrentCommands(t *testing.T) {
	l := labUp(t, Options{Nodes: 2})
	var commands errgroup.Group
	for range 3 {
		commands.Go(func() error { return l.Restart(t.Context()) })
		commands.Go(func() error { return l.Kill(t.Context(), "n2") })
	}
	require.NoError(t, commands.Wait())
	require.NoError(t, l.Start(t.Context()))
	require.Equal(t, 2, countRunning(l))
}

func TestNewHardwareID_ReturnsRandomUUID(t *testing.T) {
	require.Regexp(t, `^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$`, newHardwareID())
	require.NotEqual(t, newHardwareID(), newHardwareID())
	require.False(t, strings.Contains(newHardwareID(), " "))
}
