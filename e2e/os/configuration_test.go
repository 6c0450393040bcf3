package os_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/e2e/internal/vm"
)

// badConfigs are typical mistakes, each added to a working configuration. Each reaches only one machine, which must
// then report reason.
var badConfigs = []struct{ name, stages, reason string }{
	{"a wrong gateway", `
  initramfs.after:
    - node: .*
      files:
        - path: /etc/systemd/network/05-lan.network
          permissions: 0644
          content: "[Match]\nName=e*\n[Network]\nAddress=10.99.0.7/24\nGateway=10.99.0.1\n"
`, condition.ConfigLostAllMasters.New().String()},
	{"a firewall that drops the mesh", `
  network:
    - commands: ["iptables -P INPUT DROP", "iptables -P OUTPUT DROP"]
`, condition.ConfigLostAllMasters.New().String()},
	{"a stage that runs every hour and cuts the machine off", `
  reconcile:
    - commands: ["iptables -P INPUT DROP", "iptables -P OUTPUT DROP"]
`, condition.ConfigLostAllMasters.New().String()},
	{"a command that never ends", `
  boot:
    - commands: ["until ping -c1 nas.example; do sleep 5; done"]
`, "timed out after"},
	{"a command that never ends before systemd starts", `
  initramfs.after:
    - commands: ["until ping -c1 nas.example; do sleep 5; done"]
`, "timed out after"},
	{"a command that fails before systemd starts", `
  initramfs.after:
    - commands: ["ls /dev/data-disk"]
`, "muster logs steps"},
	{"a restart with each start", `
  boot:
    - commands: ["systemctl start reboot.target"]
`, condition.ConfigStartsExhausted.New("count", 2).String()},
	{"a file where nothing can be written", `
  boot:
    - files: [{path: /usr/bin/tool, permissions: 0755, content: x}]
`, "/usr/bin/tool: read-only file system"},
	{"an agent that is not started", `
  initramfs.after:
    - commands: ["ln -sf /dev/null /etc/systemd/system/muster.service"]
`, condition.AgentUnresponsive.New().String()},
}

// A two-node site receives a series of bad configurations. Each time, one machine reboots and rolls back automatically,
// and the other stays up.
func TestConfig_RollsBackWhenItBreaksMachine(t *testing.T) {
	parallel(t)
	const maxResetsPerConfig = 3 // two attempts and the rollback
	master, worker := startTwoMachines(t, false, vm.Options{MaxResets: maxResetsPerConfig * len(badConfigs)})
	original := master.sh("muster config show --raw")
	for _, tc := range badConfigs {
		if !t.Run(tc.name, func(t *testing.T) {
			text := strings.Replace(original, "\nstages:", "\nstages:"+strings.TrimRight(tc.stages, "\n"), 1)
			requireConfigRollback(t, master.withT(t), worker.withT(t), text, tc.reason)
			if tc.reason == "muster logs steps" {
				require.Contains(t, worker.withT(t).sh(tc.reason), "/dev/data-disk", "the output survives the rollback")
			}
		}) {
			return
		}
	}
}

func requireConfigRollback(t *testing.T, master, worker *machine, text, reason string) {
	t.Helper()
	boots, others := worker.Boots(), master.Boots()
	master.sh("cat >/run/next.yaml <<'END'\n" + text + "\nEND\n" +
		"rm -f /run/ended; (muster config apply --yes /run/next.yaml >/run/said 2>&1; echo $? >/run/ended) </dev/null >/dev/null 2>&1 &")
	var restarted time.Time
	// Each attempt has three minutes, or twice the machine's last start if that is longer, as under emulation.
	master.eventually(2*fallbackTimeout, "the site to halt", func() bool {
		if restarted.IsZero() && worker.Boots() > boots {
			restarted = time.Now()
		}
		_, err := master.try("test -e /run/ended")
		return err == nil
	})
	out := master.sh("cat /run/said; tail -n 1 /run/ended")
	require.True(t, strings.HasSuffix(out, "\n1"), out)
	require.Contains(t, out, reason)
	worker.waitReady()
	t.Logf("the worker was healthy again %s after its restart, at start %d:\n%s", time.Since(restarted).Round(time.Second),
		worker.Boots()-boots, out)
	require.Equal(t, others, master.Boots(), "the other machine stays")
	_, err := worker.try("test ! -e /etc/systemd/network/05-lan.network")
	require.NoError(t, err, "what a stage wrote is gone, too")
}
