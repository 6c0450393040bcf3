package os_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

// One boot, and a second as far as the initramfs. TestOutsider_GainsNothingFromBootedImage sees the recovery system.
func TestScreen_ShowsStateOfMachine(t *testing.T) {
	parallel(t)
	net := newNetwork(t)
	serveDNS(t, net)
	config, _ := encryptedConfig(t, 1)
	config = withRelay(t, net, strings.Replace(config, "\np2p:\n", "\np2p:\n  network_id: berlin\n", 1))
	m := startMachine(t, vm.Options{
		Disk: newOverlay(t, bareSystem.disk(t, testName(t), config)), Network: net, TPM: true,
		Args: []string{"-device", "VGA", "-smbios", "type=1,serial=PF3XK9T2"},
	})
	monitor := func(command string) { require.NoError(t, m.Monitor(t.Context(), command)) }
	firewall := func(command string) { require.NoError(t, net.Command(t.Context(), "nft", command).Run()) }

	m.waitConsole(bootTimeout, "switching root")
	m.saveScreenshot("boot")
	m.sh(`printf '[Resolve]\nDNS=` + vm.Host.String() + `\n' >/etc/systemd/resolved.conf; systemctl restart systemd-resolved`)
	m.waitReady()
	node := m.status()
	name := node.Hostname
	labels := "Site berlin Name " + name + " Serial PF3XK9T2"
	withAgent := labels + " ID " + node.ID + " Version v1"
	withoutAgent := labels + " Version v1" // only the agent knows the ID
	m.expectScreen("healthy", "State HEALTHY", withAgent, "Link OK", "Address 10.77.0.", "Gateway OK", "DNS OK Relay OK")
	assert.NotRegexp(t, `Linux version|Started `, m.Console().String(), "the boot is quiet")

	// The relay's connection times out during the next step.
	firewall("add table inet uplink { chain input { type filter hook input priority 0; th dport { 53, 8443 } drop; }; }")
	monitor("sendkey spc 20")
	monitor("sendkey scroll_lock 20")
	m.sh("systemctl kill --kill-whom=main -s STOP muster")
	m.expectScreen("agent-hung", "State AGENT DOWN", "does not respond", withoutAgent)
	m.sh("systemctl kill --kill-whom=main -s CONT muster")
	m.expectScreen("no-uplink", "State NO INTERNET", "Gateway OK", "DNS FAILED Relay FAILED")
	firewall("delete table inet uplink")

	monitor("set_link net0 off")
	m.expectScreen("no-cable", "State NO NETWORK", "cable is not connected", "Link FAILED")
	monitor("set_link net0 on")
	t.Log(m.sh("cat /proc/uptime; systemctl show -p CPUUsageNSec -p MemoryCurrent -p NRestarts muster-screen muster"))

	m.sh("systemctl stop muster && mv /usr/local/.muster /usr/local/old && touch /usr/local/.muster && systemctl start muster")
	m.expectScreen("agent-failed", "State AGENT DOWN", "stopped with an error", withoutAgent)

	// Without its state, the machine is a spare for a site that admits nobody.
	startClosedSite(t, net, config)
	m.sh(`systemctl stop muster && rm /usr/local/.muster &&
		sed -i 's/minimum_nodes: 1/minimum_nodes: 2\n  bootstrap: ["` + vm.Host.String() + `:4847"]/' /oem/90_custom.yaml &&
		systemctl reset-failed muster && systemctl start muster`)
	assert.Contains(t, m.expectScreen("pending", "State WAITING FOR APPROVAL", "Site berlin"), "ID "+m.status().ID)

	m.sh("sync; systemctl kill -s KILL muster-screen; systemctl stop muster-screen")
	m.eventually(shellTimeout, "the state to vanish with its service", func() bool {
		return !strings.Contains(m.visibleText(), "State")
	})

	m.PowerCut()
	require.NoError(t, m.ClearTPM())
	m.powerOn()
	for _, text := range []string{"DISK LOCKED", "berlin", name, "PF3XK9T2", "type the recovery key"} {
		m.waitScreen(text)
	}
	m.saveScreenshot("locked")
}

// visibleText returns the words on the screen. Unlike [vm.Machine.Screen], it omits what has scrolled away.
func (m *machine) visibleText() string {
	return strings.Join(strings.Fields(m.sh("cat /dev/vcs")), " ")
}

// expectScreen waits until the screen has all texts and a login prompt, saves a screenshot, and returns its words.
func (m *machine) expectScreen(name string, texts ...string) (screen string) {
	m.t.Helper()
	start := time.Now()
	isMissing := func(text string) bool { return !strings.Contains(screen, text) }
	for ; slices.ContainsFunc(texts, isMissing) || isMissing("login:"); screen = m.visibleText() {
		if time.Since(start) > shellTimeout {
			m.t.Errorf("%s: the screen lacks one of %q", name, texts)
			break
		}
		time.Sleep(2 * pollInterval)
	}
	m.saveScreenshot(name)
	m.t.Logf("%s after %s: %s", name, time.Since(start).Round(time.Second), screen)
	assert.Equal(m.t, 1, strings.Count(screen, "State "), "no earlier state remains")
	return screen
}

// saveScreenshot writes screen-NAME.png to MUSTER_VM_LOGS, if that is set.
func (m *machine) saveScreenshot(name string) {
	m.t.Helper()
	if dir := os.Getenv("MUSTER_VM_LOGS"); dir != "" {
		path := filepath.Join(dir, "screen-"+name+".png")
		assert.NoError(m.t, m.Monitor(m.t.Context(), fmt.Sprintf("screendump %q -f png", path)))
	}
}

// serveDNS runs a resolver that knows no names.
func serveDNS(t *testing.T, n *vm.Network) {
	conn, err := n.ListenUDP(53)
	require.NoError(t, err)
	handler := dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		response := new(dns.Msg).SetRcode(query, dns.RcodeNameError)
		response.RecursionAvailable = true
		_ = w.WriteMsg(response) // the client retries
	})
	var server sync.WaitGroup
	server.Go(func() { _ = dns.ActivateAndServe(nil, conn, handler) }) // until conn is closed
	t.Cleanup(func() {
		conn.Close()
		server.Wait()
	})
}

// closedSiteScript runs an agent in a temporary copy of the rootfs $1. The DNS record ends the site's first hour.
const closedSiteScript = `
mount -t tmpfs tmpfs "$2"; cd "$2"; mkdir upper work root
mount -t overlay overlay -o "lowerdir=$1,upperdir=upper,workdir=work" root
mount -t proc proc root/proc; mount -t sysfs -o ro sysfs root/sys; mount --rbind /dev root/dev
cat >root/oem/90_custom.yaml
MUSTER_HARDWARE_ID=master chroot root muster agent &
timeout 120 sh -c 'until chroot root muster site dns set in-use 192.0.2.1 >&2; do sleep 1; done'
echo ready; wait`

// startClosedSite runs a single-node site with the token in config and `p2p.join: approval`. It runs on the host, which
// saves a boot.
func startClosedSite(t *testing.T, n *vm.Network, config string) {
	t.Helper()
	site := n.Command(t.Context(), "unshare", "--mount", "--uts", "--pid", "--kill-child",
		"sh", "-ec", closedSiteScript, "sh", bareSystem.image(t).root, t.TempDir())
	site.Stdin = strings.NewReader(fmt.Sprintf(`#cloud-config
p2p: {network_token: %s, network_id: berlin, minimum_nodes: 1, disable_dht: true, join: approval}
k3s: {enabled: false}
`, tokenPattern.FindString(config)))
	site.Stderr = t.Output()
	out, err := site.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, site.Start())
	t.Cleanup(func() { _ = site.Wait() }) // it was killed
	_, err = fmt.Fscanf(out, "ready\n")
	require.NoError(t, err)
}
