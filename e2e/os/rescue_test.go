package os_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/e2e/internal/vm"
	"github.com/muster-edge/muster/p2p/relay/relaytest"
	"github.com/muster-edge/muster/upgrade/grub"
)

// laptop is an admin of a single-node site named shop. It can reach a machine in rescue mode only through the relay.
type laptop struct {
	*machine
	configDir, sshKey, node string
}

var tokenPattern = regexp.MustCompile(`muster1-\w+`)

// withRelay starts a relay for the site in config, and adds it to config.
func withRelay(t *testing.T, net *vm.Network, config string, admins ...peer.ID) string {
	t.Helper()
	muster, err := musterBinary()
	require.NoError(t, err)
	installation := relaytest.Installation(t, vm.Host.String()+":8443", tokenPattern.FindString(config))
	if len(admins) > 0 {
		installation.Roster.Admins.Keys = admins
	}
	relay := net.Command(t.Context(), muster, "relay", "--state-dir", t.TempDir(), "--listen", ":8443",
		"--installation=-", "-o", "json")
	relay.Stdin = strings.NewReader(relaytest.Export(t, installation))
	relay.Stderr = os.Stderr
	out, err := relay.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, relay.Start())
	t.Cleanup(func() { _ = relay.Wait() }) // it was killed
	var spec struct{ Relay string }
	require.NoError(t, json.NewDecoder(out).Decode(&spec))
	return strings.Replace(config, "\np2p:\n", "\np2p:\n  relays: ["+spec.Relay+"]\n", 1)
}

// startWithRelay starts a relay and a machine, and returns once the machine's rescue file has the laptop's key.
func startWithRelay(t *testing.T, s system, config string) laptop {
	t.Helper()
	net := newNetwork(t)
	l := laptop{configDir: t.TempDir()}
	key, err := client.Config{Dir: filepath.Join(l.configDir, "muster")}.Key()
	require.NoError(t, err)
	// As an admin of the relay, the laptop pins the node at its login, which the rescue key needs.
	config, l.sshKey = withOwnerKey(t, withRelay(t, net, config, key.ID()))
	disk := newOverlay(t, s.disk(t, testName(t), config))
	runCommand(t, "qemu-img", "resize", "-q", disk, "11G")
	l.machine = startMachine(t, vm.Options{Disk: disk, Network: net, TPM: true})
	l.waitReady()
	l.waitGood()
	l.node = l.status().ID
	id := regexp.MustCompile(`12D3Koo\w+`).FindString(l.mustRun("", "login"))
	l.mustRun(l.sh("muster user add "+id+" --name anna --role admin 2>/dev/null"), "login", "-", "--name", "shop")
	l.eventually(shellTimeout, "the rescue file", func() bool {
		_, err := l.try("grep -q " + id + " /oem/muster-disk/rescue.json && sync")
		return err == nil
	})
	return l
}

// run runs muster on the laptop, and returns its standard output.
func (l laptop) run(stdin string, args ...string) (string, error) {
	muster, err := musterBinary()
	require.NoError(l.t, err)
	ctx, cancel := context.WithTimeout(l.t.Context(), upgradeTimeout)
	defer cancel()
	var stderr strings.Builder
	c := l.net.Command(ctx, muster, args...)
	c.Env, c.Stdin, c.Stderr = append(os.Environ(), "XDG_CONFIG_HOME="+l.configDir), strings.NewReader(stdin), &stderr
	out, err := c.Output()
	if err != nil {
		err = fmt.Errorf("muster %v: %w: %s", args, err, stderr.String())
		l.t.Log(err)
	}
	return string(out), err
}

// mustRun is like run, and retries a command that fails, because services start slowly under emulation.
func (l laptop) mustRun(stdin string, args ...string) (out string) {
	l.t.Helper()
	l.eventually(shellTimeout, "muster "+strings.Join(args, " "), func() bool {
		var err error
		out, err = l.run(stdin, args...)
		return err == nil
	})
	return out
}

// ssh returns the arguments of `muster ssh`.
func (l laptop) ssh(args ...string) []string {
	return append([]string{"--site", "shop", "--node", l.node, "ssh"}, args...)
}

// waitListed waits until `muster fleet` shows the machine in a rescue state, or as healthy if state is "".
func (l laptop) waitListed(state api.RescueState) (reason string) {
	l.t.Helper()
	l.eventually(fallbackTimeout, "the list of sites to show "+string(state), func() bool {
		var rows []struct {
			State, Reason string
			Rescues       []api.Rescue
		}
		out, _ := l.run("", "fleet", "--all", "-o", "json") // retried
		if json.Unmarshal([]byte(out), &rows) != nil || len(rows) != 1 {
			return false
		}
		if reason = rows[0].Reason; state == "" {
			return rows[0].State == "healthy"
		}
		return rows[0].State == "rescue" && rows[0].Rescues[0].State == state
	})
	return reason
}

// rebootFromRescue reboots the machine from the laptop, and waits until the same node is healthy again.
func (l laptop) rebootFromRescue() {
	l.t.Helper()
	l.mustRun("", l.ssh("--rescue", "sudo", "systemd-run", "--on-active=5", "--timer-property=AccuracySec=1",
		"systemctl", "reboot")...)
	l.waitBooted(grub.SlotActive, fallbackTimeout)
	l.waitListed("")
	require.Equal(l.t, l.node, l.status().ID)
}

func TestRescue_RepairsBothSlotsFromLaptop(t *testing.T) {
	parallel(t)
	l := startWithRelay(t, bareSystem, siteConfig(t, 1, false))
	v2 := bareSystem.push(t, "v2")
	// The power fails in the middle of a write of the rescue file.
	l.sh("cd /oem/muster-disk && head -c 50 rescue.json >.rescue.json.123 && sync")
	l.sh("dd if=/dev/zero of=/dev/vda5 bs=1M count=16 conv=fsync status=none")
	l.PowerCut()
	l.powerOn()

	require.Contains(t, l.waitListed(api.RescueRecovery), "Neither slot boots")
	l.mustRun("", l.ssh("--rescue", "sudo", "systemctl", "stop", "muster-recovery.timer")...)
	require.Contains(t, l.mustRun("", "--site", "shop", "os", "status"), "from the recovery slot")
	_, err := l.run("", l.ssh("--rescue", "sudo", upgradeCommand(v2))...)
	require.NoError(t, err)
	l.rebootFromRescue()

	require.Equal(t, "v2\n", l.mustRun("", l.ssh(". /etc/os-release; echo $IMAGE_VERSION")...))
	audit := l.mustRun("", "--site", "shop", "logs", "audit")
	require.GreaterOrEqual(t, len(regexp.MustCompile(`anna +admin +SSH`).FindAllString(audit, -1)), 5, audit)
	require.Contains(t, l.mustRun("", "--site", "shop", "logs"), "level=INFO")
	require.Contains(t, l.mustRun("", "--site", "shop", "logs", "kernel"), "muster.slot=active")
}

func TestRescue_UnlocksDiskFromLaptopAfterTPMIsCleared(t *testing.T) {
	parallel(t)
	l := startWithRelay(t, bareSystem, withEncryption(t, siteConfig(t, 1, false)))
	requireEncrypted(t, l.machine)
	// A single-node site has no other copy, so the admin fetches the key in advance.
	age := exec.Command("age", "-d", "-i", l.sshKey)
	age.Stdin = strings.NewReader(l.mustRun("", l.ssh("cat", "/oem/muster-disk/recovery.age")...))
	key, err := age.Output()
	require.NoError(t, err)
	l.sh("echo mine >/usr/local/mine")
	l.editBootEnv(func(env *grub.Env) { env.ExtraCmdline += " muster.rescue_after=45s" })
	l.powerOff()
	require.NoError(t, l.ClearTPM())
	boots := l.Boots()
	l.powerOn()

	require.Contains(t, l.waitListed(api.RescueLocked), "TPM cannot unseal")
	require.Equal(t, boots+2, l.Boots(), "one boot of the active slot, and one of the recovery system")
	// The timer would reboot the machine as soon as the disk can be unlocked.
	require.Contains(t, l.sh("systemctl is-active muster-recovery.timer && muster internal retry"), "not rebooting")
	l.sh("systemctl stop muster-recovery.timer")
	l.mustRun(string(key), l.ssh("--rescue", "sudo", "muster", "os", "recover-disk")...)
	l.rebootFromRescue()

	requireEncrypted(t, l.machine)
	require.Equal(t, "mine", l.sh("cat /usr/local/mine"))
	l.sh("test ! -e /oem/muster-disk/locked")
}
