package lab

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/grub"
)

// readBootInfo returns a node's boot report, as processes in the node see it.
func readBootInfo(t *testing.T, l *Lab, name string) (b upgrade.Boot) {
	t.Helper()
	out, err := l.Exec(t.Context(), name, "cat", "/run/muster/boot.json")
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal([]byte(out), &b))
	return b
}

// waitForAgentStarts waits until a node has started its agent the given number of times.
func waitForAgentStarts(t *testing.T, l *Lab, name string, times int) {
	t.Helper()
	require.Eventually(t, func() bool {
		stamps, err := os.ReadFile(filepath.Join(l.NodeDir(name), "usr-local", filepath.Base(fakeStamp)))
		return err == nil && len(stamps) == times
	}, 20*time.Second, 20*time.Millisecond)
}

func TestLabDown_CleansUpAfterKilledDiskBuild(t *testing.T) {
	systemtest.Needs(t, "root")
	checkNoLeaks(t)
	image, dir := t.TempDir(), filepath.Join(t.TempDir(), "lab")
	require.NoError(t, WriteImage(image, "v1", nil))
	up := exec.Command("/proc/self/exe", "lab-up", dir, "1", "dir:"+image)
	require.NoError(t, up.Start())
	require.Eventually(t, func() bool {
		looped, err := filepath.Glob("/sys/class/block/loop*/loop/backing_file")
		require.NoError(t, err)
		return slices.ContainsFunc(looped, func(file string) bool {
			of, _ := os.ReadFile(file) // it may be gone
			return strings.Contains(string(of), filepath.Join(dir, "nodes"))
		})
	}, time.Minute, time.Millisecond)
	require.NoError(t, up.Process.Kill())
	require.Error(t, up.Wait())
	l, err := At(dir)
	require.NoError(t, err)
	require.NoError(t, l.Down(t.Context()))
	require.NoDirExists(t, dir)
}

func TestLabNode_RebootsIntoSlotChosenByBootLoader(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, WriteImage(dir, "v1", nil))
	l := labUp(t, Options{Nodes: 2, Image: "dir:" + dir, Until: MilestoneSeen})
	ctx := t.Context()
	first := readBootInfo(t, l, "n1")
	require.Equal(t, upgrade.Active, first.Slot)

	// Create kernel state that a reboot must clear: a mount, an interface and a process that ignores SIGTERM.
	_, err := l.Exec(ctx, "n1", "sh", "-c",
		"touch /run/x /x; mount -t tmpfs tmpfs /srv; ip link add muster0 type dummy; ip addr add 10.9.9.9/32 dev eth0;"+
			"setsid sh -c 'trap \"\" TERM; while :; do sleep 1; done' >/dev/null 2>&1 &")
	require.NoError(t, err)
	env := filepath.Join(l.NodeDir("n1"), "oem", "grubenv")
	next, err := grub.ReadEnv(env)
	require.NoError(t, err)
	next.NextEntry = upgrade.Passive
	require.NoError(t, next.Write(env))
	before, err := l.Status(ctx)
	require.NoError(t, err)

	_, err = l.Exec(ctx, "n1", "systemctl", "reboot")
	require.NoError(t, err)
	waitForAgentStarts(t, l, "n1", 2)
	after, err := l.Status(ctx)
	require.NoError(t, err)
	require.Equal(t, before[0].PID, after[0].PID, "the lab knows the node by its PID 1")
	second := readBootInfo(t, l, "n1")
	require.Equal(t, upgrade.Passive, second.Slot)
	require.Equal(t, first.Image, second.Image)
	out, err := l.Exec(ctx, "n1", "sh", "-c",
		"ls /run / | grep -x x; grep /srv /proc/mounts; ip -br addr; ps ax | grep '[t]rap'")
	require.Error(t, err)
	require.Regexp(t, `^lo +.*\neth0@\S+ +UP +172\.30\.\d+\.1/16\s.*\n$`, out, "no links survive the reboot")
	require.NoError(t, l.WaitUntil(ctx, MilestoneSeen, 20*time.Second, nil), "it is on the LAN again")

	require.NoError(t, l.Restart(ctx, "n1"))
	require.Equal(t, upgrade.Active, readBootInfo(t, l, "n1").Slot)
	require.NoError(t, l.CloneState(ctx, "n1", "n2"))
	require.NoError(t, l.Start(ctx, "n2"))
	require.NoError(t, l.Wipe(ctx, "n1"))
	require.NoError(t, l.Start(ctx))
	_, err = l.Add(ctx, 1)
	require.NoError(t, err)
	for _, name := range []string{"n1", "n2", "n3"} {
		require.Equal(t, first.Image, readBootInfo(t, l, name).Image, name)
	}
}

func TestLabNode_RebootsAndRestartsAgentWithoutImage(t *testing.T) {
	l := labUp(t, Options{Nodes: 1, Until: MilestoneSeen})
	for i, what := range [][]string{{"restart", "muster"}, {"reboot"}} {
		_, err := l.Exec(t.Context(), "n1", append([]string{"systemctl"}, what...)...)
		require.NoError(t, err)
		waitForAgentStarts(t, l, "n1", i+2)
	}
	require.NoError(t, l.WaitUntil(t.Context(), MilestoneSeen, 20*time.Second, nil))
}

func TestLabNode_StopsPodsBeforeItGoesDown(t *testing.T) {
	l := labUp(t, Options{Nodes: 1, Until: MilestoneSeen})
	run := func(script string) {
		require.NoError(t, l.WaitUntil(t.Context(), MilestoneSeen, 20*time.Second, nil))
		_, err := l.Exec(t.Context(), "n1", "sh", "-ec", script)
		require.NoError(t, err)
	}
	stops := func() int {
		log, _ := os.ReadFile(filepath.Join(l.NodeDir("n1"), "var-log", "k3s.log")) // the first stop creates it
		return strings.Count(string(log), fakePodsStopped)
	}

	run("systemctl reboot")
	waitForAgentStarts(t, l, "n1", 2)
	require.Zero(t, stops(), "a node without containerd has no pods to wait for")

	run("mkdir -p /run/k3s/containerd; systemctl reboot")
	waitForAgentStarts(t, l, "n1", 3)
	require.Equal(t, 1, stops())

	run("mkdir -p /run/k3s/containerd; mount -o remount,bind,ro /var/log; systemctl reboot") // as with a failed disk
	waitForAgentStarts(t, l, "n1", 4)

	run("mkdir -p /run/k3s/containerd; systemctl poweroff")
	require.Eventually(t, func() bool {
		rows, err := l.Status(t.Context())
		return err == nil && rows[0].PID == 0
	}, 20*time.Second, 20*time.Millisecond)
	require.Equal(t, 2, stops())
}

func TestLabNode_KeepsItsMACAddress(t *testing.T) {
	ctx, saved := t.Context(), t.TempDir()
	// reportedMAC returns the address in the agent's environment, which must be that of the NIC.
	reportedMAC := func(l *Lab, name string) string {
		require.NoError(t, l.WaitUntil(ctx, MilestoneSeen, 20*time.Second, nil))
		mac, err := l.Exec(ctx, name, "cat", "/sys/class/net/eth0/address")
		require.NoError(t, err)
		environ, err := l.Exec(ctx, name, "sh", "-c", "cat /proc/$(pgrep -xf 'muster agent')/environ")
		require.NoError(t, err)
		require.Contains(t, strings.Split(environ, "\x00"), "MUSTER_HARDWARE_MAC="+strings.TrimSpace(mac))
		return mac
	}
	l := labUp(t, Options{Nodes: 2})
	mac := reportedMAC(l, "n1")
	require.NotEqual(t, mac, reportedMAC(l, "n2"))

	_, err := l.Exec(ctx, "n1", "systemctl", "reboot")
	require.NoError(t, err)
	waitForAgentStarts(t, l, "n1", 2)
	require.Equal(t, mac, reportedMAC(l, "n1"), "after a reboot")

	require.NoError(t, l.Wipe(ctx, "n1"))
	require.NoError(t, l.Start(ctx, "n1"))
	require.Equal(t, mac, reportedMAC(l, "n1"), "after a wipe")

	require.NoError(t, l.Save(ctx, saved))
	require.NoError(t, l.Down(ctx))
	require.Equal(t, mac, reportedMAC(labUp(t, Options{Nodes: 2, Saved: saved}), "n1"), "in a saved copy")
}
