package os_test

import (
	"context"
	"encoding/binary"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/e2e/internal/vm"
	"github.com/muster-edge/muster/upgrade/grub"
)

// One image with default settings faces a person at its keyboard and a host on its LAN, in three boots.
func TestOutsider_GainsNothingFromBootedImage(t *testing.T) {
	t.Parallel()
	acquireCapacity(t, 3)
	plain := fullSystem.disk(t, "outsider", siteConfig(t, 1, false))
	var subtests sync.WaitGroup // with t.Parallel, they could wait for tests that wait for this one's capacity
	subtests.Go(func() { t.Run("keyboard", func(t *testing.T) { requireLockedConsole(t, plain) }) })
	subtests.Go(func() { t.Run("clock", func(t *testing.T) { requireGuardedClock(t, plain) }) })
	subtests.Go(func() { t.Run("firewall", requireFirewall) })
	subtests.Wait()
}

func requireLockedConsole(t *testing.T, disk string) {
	m := startMachine(t, vm.Options{Disk: newOverlay(t, disk), Args: []string{"-device", "VGA"}})
	press := func(keys ...string) {
		for _, key := range keys {
			require.NoError(t, m.Monitor(t.Context(), "sendkey "+key+" 20"))
		}
	}
	const menu = "wipes COS_PERSISTENT"
	m.waitConsole(bootTimeout, "Press Esc")
	press("esc")
	// The editor, the shell, the loader's own script, and the reset entry.
	for _, keys := range [][]string{{"e"}, {"c"}, {"esc"}, {"end", "ret"}} {
		m.waitScreen(menu)
		press(keys...)
		m.waitScreen("Enter username")
		press("a", "d", "m", "i", "n", "ret", "ret")
		m.eventually(shellTimeout, "the prompt to end", func() bool {
			screen, err := m.Screen(t.Context())
			require.NoError(t, err)
			return !strings.Contains(screen, "Enter username")
		})
	}
	m.waitScreen(menu)
	press("end", "up", "ret")

	m.waitConsole(bootTimeout, "login:")
	require.Equal(t, grub.SlotRecovery, m.bootReport().Slot)
	require.NotContains(t, m.sh("cat /proc/cmdline"), "muster.reset")
	m.expectScreen("recovery", "State RESCUE MODE", "Version v1", "Gateway OK")
	// A change of the state redraws the prompt, which discards what was just typed.
	m.sh("systemctl stop muster-screen serial-getty@ttyS0")
	m.Console().Skip()
	m.sh("systemctl start serial-getty@ttyS0")
	m.waitConsole(shellTimeout, "login:")
	require.NoError(t, m.Type("root"))
	m.waitConsole(shellTimeout, "Password:")
	require.NoError(t, m.Type(""))
	m.waitConsole(shellTimeout, "Login incorrect")
	m.sh("systemd-run --on-active=1 --timer-property=AccuracySec=1 systemctl --no-block emergency")
	m.waitConsole(shellTimeout, "the root account is locked")
}

// requireGuardedClock boots a board with a dead battery, on a LAN whose only time server is DHCP's.
func requireGuardedClock(t *testing.T, disk string) {
	const year = 365 * 24 * time.Hour
	m := startMachine(t, vm.Options{Disk: newOverlay(t, disk), ClockOffset: -20 * year})
	waitRank := func(stratum int) {
		m.waitOutput(bootTimeout, "cat /run/chrony-muster/site.conf", "local stratum "+strconv.Itoa(stratum))
	}
	waitRank(15)
	m.waitOutput(shellTimeout, "chronyc -c tracking", ",,15,")
	ahead := serveTime(t, m.net)
	waitRank(13)
	require.True(t, m.hasHostTime(), "DHCP's server sets a clock that is not confirmed")

	const configured = "/etc/systemd/timesyncd.conf.d/test.conf"
	configure := "mkdir -p $(dirname " + configured + "); echo NTP=" + vm.Host.String() + " >" + configured
	m.sh(configure)
	waitRank(11)
	m.sh("rm " + configured + " && systemctl restart ntp-sources && systemctl restart chrony")
	ahead.Store(int64(11 * year))
	m.eventually(shellTimeout, "the server to be rejected", func() bool {
		return m.status().Conditions.Has(condition.TimeServerRejected)
	})
	require.True(t, m.hasHostTime())
	t.Log(m.sh(whyCommand))

	ahead.Store(int64(time.Hour))
	m.sh(configure)
	m.waitOutput(shellTimeout, "journalctl -u chrony", "exceeds the allowed maximum")
	require.True(t, m.hasHostTime(), "a configured server is not authenticated either")

	m.sh("date -s " + time.Now().UTC().Add(50*time.Minute).Format("2006-01-02T15:04Z")) // the remedy
	m.eventually(bootTimeout, "the node to follow the server", func() bool {
		return !m.status().Conditions.Has(condition.TimeServerRejected)
	})
	m.waitOutput(shellTimeout, "chronyc -c tracking", ","+vm.Host.String()+",2,")
}

// serveTime runs the NTP server (RFC 4330) that DHCP names. It is ahead by the returned number of nanoseconds.
func serveTime(t *testing.T, n *vm.Network) *atomic.Int64 {
	conn, err := n.ListenUDP(123)
	require.NoError(t, err)
	var ahead atomic.Int64
	var server sync.WaitGroup
	server.Go(func() {
		const unixEpoch = 2_208_988_800 // in seconds since 1900
		for request := make([]byte, 48); ; {
			_, client, err := conn.ReadFrom(request)
			if err != nil {
				return
			}
			now := time.Now().Add(time.Duration(ahead.Load()))
			stamp := binary.BigEndian.AppendUint64(nil, uint64(now.Unix()+unixEpoch)<<32|uint64(now.Nanosecond())<<32/1e9)
			header := [16]byte{0x24, 1, 6, 0xec}                                                     // version 4 and server mode, stratum, poll interval, precision
			_, _ = conn.WriteTo(slices.Concat(header[:], stamp, request[40:], stamp, stamp), client) // the client retries
		}
	})
	t.Cleanup(func() {
		conn.Close()
		server.Wait()
	})
	return &ahead
}

// requireFirewall checks that the image's kernel enforces the rules. The lab's tests cover them in detail.
func requireFirewall(t *testing.T) {
	disk := fullSystem.disk(t, "outsider-k3s", siteConfig(t, 1, true))
	m := startMachine(t, vm.Options{Disk: newOverlay(t, disk), CPUs: 2})
	m.waitDHCP()
	m.waitOutput(bootTimeout, "nft list chain inet muster transit", "drop")
	address, leased := m.net.Address(m.MAC())
	require.True(t, leased)
	node := address.String()
	require.NoError(t, m.net.Command(t.Context(), "ip", "route", "add", "default", "via", node).Run())
	dial := func(target string) error {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		conn, err := m.net.Dial(ctx, netip.MustParseAddrPort(target))
		if err != nil {
			return err
		}
		return conn.Close()
	}
	dialListener := func(target string) error {
		m.waitOutput(readyTimeout, "socat -u /dev/null TCP:"+target+",connect-timeout=2 2>/dev/null && echo listens", "listens")
		err := dial(target)
		t.Logf("%s from the LAN: %v", target, err)
		return err
	}
	m.eventually(shellTimeout, "a mesh address", func() bool { return m.status().Address != "" })
	mesh := m.status().Address + ":22"
	assert.NoError(t, dialListener(node+":22"))
	assert.Error(t, dialListener(mesh))
	assert.NoError(t, dialListener(node+":6443"))
	assert.ErrorIs(t, dialListener(node+":10250"), syscall.ECONNREFUSED)
	assert.Error(t, dialListener("10.43.0.1:443"))

	m.sh("systemctl stop muster")
	assert.Error(t, dialListener(mesh), "without the agent")
	m.sh("nft delete table inet muster")
	assert.NoError(t, dialListener(mesh), "nothing else stops the LAN")
}
