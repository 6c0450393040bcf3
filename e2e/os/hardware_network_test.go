package os_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/e2e/internal/vm"
	"github.com/muster-edge/muster/p2p/relay/relaytest"
)

// Two masters without an uplink share all checks, in three boots. One has a dead RTC battery and a modem, and the
// other has an Intel NIC and a guest agent.
func TestHardware_OfflineSite(t *testing.T) {
	parallel(t)
	config, lan := siteConfig(t, 2, false), newNetwork(t)
	witnessSpec, stopWitness := startWitness(t, lan, t.TempDir(), config)
	defer stopWitness()
	config = strings.NewReplacer(
		"\np2p:\n", "\np2p:\n  masters: 2\n  witness: "+witnessSpec+"\n",
		"\nstages:\n  initramfs:\n", `
stages:
  initramfs:
    - timesyncd: {NTP: 10.77.0.200}
      systemctl: {enable: [systemd-timesyncd]}
`).Replace(config)
	disk := hardwareSystem.disk(t, testName(t), config)
	socket := filepath.Join(workDir, "qga.sock")
	pc := startMachine(t, vm.Options{
		Name: "offline-pc", Disk: newOverlay(t, disk), Network: lan, NIC: "e1000e",
		Args: []string{
			"-chardev", "socket,id=qga,server=on,wait=off,path=" + socket,
			"-device", "virtserialport,chardev=qga,name=org.qemu.guest_agent.0",
		},
	})
	board := startMachine(t, vm.Options{
		Name: "offline-board", Disk: newOverlay(t, disk), Network: lan,
		ClockOffset: time.Until(time.Date(2000, time.January, 1, 0, 0, 0, 0, time.UTC)),
		// The modem is on this machine, because Linux does not notice when QEMU's e1000e loses its carrier.
		Args: []string{"-netdev", "user,id=modem", "-device", "qemu-xhci", "-device", "usb-net,netdev=modem"},
	})
	pc.waitReady()
	board.waitReady()
	require.Empty(t, board.bootReport().Problems)

	for _, subtest := range []struct {
		name string
		run  func(pc, board *machine)
	}{
		{"a board that starts in 2000 gets the time", requireClocksConverge},
		{"chrony has the configured servers and serves only the mesh", requireTimeServers},
		{"the guest agent is restricted", func(pc, _ *machine) { requireRestrictedGuestAgent(pc, socket) }},
		{"a wrong clock does not spread", requireWrongClockIsCorrected},
		{"the modem is used only without a cable", requireCableBeforeModem},
		{"a dead NIC is reset", requireDeadNICIsReset},
	} {
		t.Run(subtest.name, func(t *testing.T) { subtest.run(pc.withT(t), board.withT(t)) })
	}
}

// hasHostTime reports whether the machine's clock is right. The margin covers a slow guest.
func (m *machine) hasHostTime() bool {
	seconds, err := strconv.ParseInt(m.sh("date +%s"), 10, 64)
	require.NoError(m.t, err)
	return time.Since(time.Unix(seconds, 0)).Abs() < time.Minute
}

// requireClocksConverge waits until the wrong clock is right and trusted again. The other must stay right.
func requireClocksConverge(right, wrong *machine) {
	wrong.eventually(shellTimeout, "the clock to be corrected", func() bool {
		require.True(right.t, right.hasHostTime())
		return wrong.hasHostTime()
	})
	for _, m := range []*machine{wrong, right} {
		m.waitOutput(fallbackTimeout, "cat /run/chrony-muster/site.conf", "local stratum 11 ")
		require.True(m.t, m.hasHostTime())
	}
}

func requireTimeServers(pc, board *machine) {
	t := board.t
	require.NotContains(t, board.sh("chronyc -n sources"), " "+vm.Host.String()+" ", "from DHCP")
	require.Contains(t, board.sh("chronyc -n sources"), " 10.77.0.200 ", "from the step")
	board.sh(`printf '[Time]\nNTP=10.77.0.201\n' >/etc/systemd/timesyncd.conf.d/late.conf`)
	board.waitOutput(time.Minute, "chronyc -n sources", " 10.77.0.201 ")
	board.sh("systemctl restart systemd-timesyncd")
	for _, m := range []*machine{pc, board} {
		require.Equal(t, m.status().Address+":123", m.sh(`ss -Hlunp | awk '/chronyd/ { print $4 }'`))
		require.Empty(t, m.sh("systemctl --failed --no-legend"))
	}
}

// requireWrongClockIsCorrected breaks the clock of the master that chrony's orphan mode would prefer.
func requireWrongClockIsCorrected(first, second *machine) {
	if first.status().Address > second.status().Address {
		first, second = second, first
	}
	reference := first.status().Address
	second.waitOutput(shellTimeout, "chronyc -c tracking | cut -d, -f2", reference)
	first.sh("date -s '+3 hours'")
	requireClocksConverge(second, first)

	second.waitOutput(shellTimeout, "chronyc -c tracking | cut -d, -f2", reference)
	// The time that was saved during the jump would make the clock suspect, and not merely wrong.
	first.sh("touch /var/lib/systemd/timesync/clock && sync")
	first.PowerCut()
	first.SetClockOffset(time.Hour)
	first.powerOn()
	first.waitReady()
	requireClocksConverge(second, first)
}

func requireRestrictedGuestAgent(m *machine, socket string) {
	t := m.t
	conn, err := net.DialTimeout("unix", socket, shellTimeout)
	require.NoError(t, err)
	defer conn.Close()
	require.NoError(t, conn.SetDeadline(time.Now().Add(shellTimeout)))
	responses := bufio.NewReader(conn)
	execute := func(command, arguments string) string {
		_, err := fmt.Fprintf(conn, `{"execute": %q, "arguments": {%s}}`+"\n", command, arguments)
		require.NoError(t, err)
		response, err := responses.ReadString('\n')
		require.NoError(t, err)
		return response
	}
	require.Contains(t, execute("guest-network-get-interfaces", ""), `"10.77.0.`)
	require.Contains(t, execute("guest-exec", `"path": "/bin/true"`), "CommandNotFound")
	require.Contains(t, execute("guest-file-open", `"path": "/etc/shadow"`), "CommandNotFound")
}

const routeToInternet = "ip route get 192.0.2.1"

func requireCableBeforeModem(_, m *machine) {
	const viaModem = "via 10.0.2.2 " // QEMU's user network
	viaCable := "via " + vm.Host.String() + " "
	m.waitOutput(time.Minute, "ip route", viaModem)
	require.Contains(m.t, m.sh(routeToInternet), viaCable)
	require.Empty(m.t, m.sh("ip -6 route show default"), "only the modem advertises IPv6")
	require.NoError(m.t, m.Monitor(m.t.Context(), "set_link net0 off"))
	m.waitOutput(time.Minute, routeToInternet, viaModem)
	require.NoError(m.t, m.Monitor(m.t.Context(), "set_link net0 on"))
	m.waitOutput(time.Minute, routeToInternet, viaCable)
}

// requireDeadNICIsReset drops a machine's frames while it keeps its carrier. Its peer still reaches the router.
func requireDeadNICIsReset(m, peer *machine) {
	t := m.t
	nic := m.sh("basename /sys/bus/pci/drivers/e1000e/*/net/*")
	require.Contains(t, m.sh("ethtool -k "+nic), "tcp-segmentation-offload: off")
	const resets = "journalctl -b -u muster -o cat | grep -c 'reset a NIC' || true"
	ups := func() string { return m.sh("dmesg | grep -c 'NIC Link is Up'") }
	before := ups()
	require.NoError(t, m.net.Unplug(m.Machine, true))
	m.waitOutput(2*shellTimeout, resets, "1")
	m.eventually(time.Minute, "the driver to restart the link", func() bool { return ups() != before })
	require.NoError(t, m.net.Unplug(m.Machine, false))
	m.waitOutput(shellTimeout, routeToInternet, "dev "+nic)
	m.waitReady()
	require.Equal(t, "1", m.sh(resets))
	require.Equal(t, "0", peer.sh(resets))
}

// wifiStages simulate two radios. wlan1 is an access point that is bridged to the cable, on which the machine has no
// address and ignores ARP. wlan0 is set up as in Kairos's example, but with the image's .network file.
const wifiStages = `
stages:
  boot:
    - commands:
        - |
          systemctl enable wpa_supplicant@wlan0
          systemctl disable wpa_supplicant
          systemctl stop wpa_supplicant || :
          systemctl start wpa_supplicant@wlan0 || :
  initramfs:
    - files:
        - path: /etc/wpa_supplicant/wpa_supplicant.conf
          permissions: 0600
          content: |
            ctrl_interface=/var/run/wpa_supplicant
            ctrl_interface_group=admin
            network={
              ssid="shop"
              psk="password" # the station's
            }
        - path: /etc/wpa_supplicant/wpa_supplicant-wlan1.conf
          permissions: 0600
          content: |
            network={
              ssid="shop"
              psk="password"
              mode=2
              frequency=2412
              key_mgmt=WPA-PSK
              proto=RSN
              pairwise=CCMP
            }
        - {path: /etc/modules-load.d/radios.conf, permissions: 0644, content: mac80211_hwsim}
        - path: /etc/systemd/network/10-ap.netdev
          permissions: 0644
          content: "[NetDev]\nName=ap0\nKind=bridge\n[Bridge]\nMulticastSnooping=no\n"
        - path: /etc/systemd/network/10-ap.network
          permissions: 0644
          content: "[Match]\nName=ap0\n[Link]\nARP=no\n[Network]\nLinkLocalAddressing=no\n"
        - path: /etc/systemd/network/10-ap-cable.network
          permissions: 0644
          content: "[Match]\nName=en*\n[Network]\nBridge=ap0\n"
        - path: /etc/systemd/network/10-ap-radio.network
          permissions: 0644
          content: "[Match]\nWLANInterfaceType=ap\n[Network]\nBridge=ap0\n"
`

func TestWiFi_NodeSurvivesUpgradeAndWrongPassword(t *testing.T) {
	parallel(t)
	config := strings.Replace(siteConfig(t, 1, false), "\nstages:\n  initramfs:\n", wifiStages, 1)
	l := startWithRelay(t, hardwareSystem, config)
	requireReachable := func(version string) {
		t.Helper()
		routes := l.mustRun("", l.ssh("ip route show default")...)
		require.Regexp(t, `^default via \S+ dev wlan0 .* metric 2048\s*$`, routes)
		l.waitListed("")
		require.Equal(t, version, l.version())
	}
	// The laptop must use the relay.
	require.NoError(t, l.net.Command(t.Context(), "ip", "rule", "add", "dport", "4847", "prohibit").Run())
	requireReachable("v1")

	l.upgrade(hardwareSystem.push(t, "v2"))
	l.reboot()
	l.waitGood()
	requireReachable("v2")

	boots := l.Boots()
	l.sh(`muster config show --raw | sed "s/password\" # the station/mistaken\" # the station/" >/run/next.yaml
		grep -q mistaken /run/next.yaml || exit
		muster config apply --yes /run/next.yaml </dev/null >/dev/null 2>&1 &`)
	l.eventually(fallbackTimeout, "the trial and the rollback", func() bool { return l.Boots() == boots+2 })
	l.waitReady()
	// The node has lost its relay too, but the router explains that.
	routerLost := condition.RouterLost.New("error", "there is no IPv4 default route")
	require.Contains(t, l.sh("journalctl -b -1 -u muster"), routerLost.String())
	l.sh("! grep -q mistaken /etc/wpa_supplicant/wpa_supplicant.conf")
	require.Equal(t, "ok\n", l.mustRun("", l.ssh("echo ok")...))
}

// startWitness runs a witness for the site of a cloud-config until stop is called.
func startWitness(t *testing.T, lan *vm.Network, dir, config string) (witnessSpec string, stop func()) {
	t.Helper()
	muster, err := musterBinary()
	require.NoError(t, err)
	ctx, kill := context.WithCancel(t.Context())
	c := lan.Command(ctx, muster, "relay", "--state-dir", dir, "--listen", ":4849", "--installation=-", "-o", "json")
	installation := relaytest.Installation(t, vm.Host.String()+":4849", regexp.MustCompile(`muster1-\w+`).FindString(config))
	c.Stdin = strings.NewReader(relaytest.Export(t, installation))
	c.Stderr = os.Stderr
	out, err := c.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, c.Start())
	var output struct{ Witness string }
	require.NoError(t, json.NewDecoder(out).Decode(&output))
	return output.Witness, sync.OnceFunc(func() {
		kill()
		_ = c.Wait() // it was killed
	})
}
