package screen

import (
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/durable"
)

func TestGetty_RestartsOnlyPromptThatStaysStale(t *testing.T) {
	const agetty = "agetty --issue-file " + timePath
	for name, c := range map[string]struct {
		command     string
		redraws     bool
		calls       int
		isRestarted bool
	}{
		"idle prompt":   {command: agetty, redraws: true, calls: 3},
		"typing a name": {command: agetty, calls: 2},
		"stray key":     {command: agetty, calls: 3, isRestarted: true},
		"login session": {command: "login -- anna", calls: 3},
	} {
		t.Run(name, func(t *testing.T) {
			g := Getty{root: t.TempDir()}
			write := func(path, text string) {
				_, err := durable.WriteIfChanged(g.root+path, []byte(text), 0o700)
				require.NoError(t, err)
			}
			process := exec.CommandContext(t.Context(), "sleep", "1000")
			require.NoError(t, process.Start())
			pid := strconv.Itoa(process.Process.Pid)
			write("/sbin/agetty", "#!/bin/sh\necho $1 >>$0.log\n")
			write("/sys/class/tty/tty0/active", "tty2\n")
			write("/sys/fs/cgroup/system.slice/system-getty.slice/getty@tty2.service/cgroup.procs", pid+"\n")
			write("/proc/"+pid+"/cmdline", c.command)
			for range c.calls {
				require.NoError(t, g.Show(t.Context(), "state"))
				if c.redraws {
					write("/dev/vcs", g.read(timePath))
				}
			}
			require.Equal(t, "state", g.read(issuePath))
			require.Equal(t, "--reload\n", g.read("/sbin/agetty.log"))

			// Of two pending signals, the one with the lower number is delivered first.
			require.NoError(t, process.Process.Signal(syscall.SIGVTALRM))
			require.Error(t, process.Wait())
			require.Equal(t, c.isRestarted, process.ProcessState.Sys().(syscall.WaitStatus).Signal() == syscall.SIGTERM)
		})
	}
}

func TestGetty_UsesPathsOfUnits(t *testing.T) {
	for unit, want := range map[string]string{
		"systemd/muster-screen.service":                                     "rm -f " + issuePath + " " + timePath,
		"os/adopted/usr/lib/systemd/system/getty@.service.d/10-muster.conf": ":" + timePath,
	} {
		text, err := os.ReadFile("../../deploy/" + unit)
		require.NoError(t, err)
		require.Contains(t, string(text), want)
	}
}
