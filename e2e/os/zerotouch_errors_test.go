package os_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

// waitConsole waits for a message on the console, ignoring line wrapping.
func (m *machine) waitConsole(timeout time.Duration, message string) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), timeout)
	defer cancel()
	words := strings.Fields(regexp.QuoteMeta(message))
	_, err := m.WaitFor(ctx, regexp.MustCompile(strings.Join(words, `\s+`)))
	require.NoError(m.t, err)
}

// An unattended installation cannot prompt, so it must not destroy data. Needs 1.5 GiB of memory.
func TestZeroTouch_RefusesUnsafeTargetDisks(t *testing.T) {
	t.Parallel()
	iso := bareSystem.installerISO(t, siteConfig(t, 1, false))
	dir := t.TempDir()
	pathTo := func(name string) string { return filepath.Join(dir, name) }
	for name, make := range map[string]string{
		"empty.raw": "truncate -s 10G $1", "small.raw": "truncate -s 500M $1",
		"data.raw": "truncate -s 10G $1 && mkfs.ext4 -q -F $1",
	} {
		runCommand(t, "sh", "-ec", make, "sh", pathTo(name))
	}
	for name, c := range map[string]struct {
		disks    []string
		messages []string
	}{
		"data, and a disk that is too small": {
			[]string{pathTo("data.raw"), pathTo("small.raw")},
			[]string{"to allow erasing it, set install.wipe:", "is too small; use a disk of at least"},
		},
		"two empty disks below the requirements": {
			[]string{pathTo("empty.raw"), pathTo("empty.raw")}, []string{"found 2 eligible disks; set install.device to one of"},
		},
		"only the USB drive": {[]string{iso}, []string{"disk is in use:", "alternatively, add another disk"}},
	} {
		t.Run(name, func(t *testing.T) {
			parallel(t)
			var disks []string
			for _, base := range c.disks {
				disks = append(disks, newOverlay(t, base))
			}
			opts := vm.Options{Disk: disks[0], ExtraDisks: disks[1:], CD: iso}
			if c.disks[0] == iso {
				opts.CD = ""
			}
			m := startMachine(t, opts)
			m.waitConsole(bootTimeout, "NOT INSTALLED YET.")
			for _, message := range c.messages {
				m.waitConsole(shellTimeout, message)
			}
			m.PowerCut()
			for i, disk := range disks {
				requireDiskUnchanged(t, c.disks[i], disk)
			}
		})
	}
}

// Needs 1.5 GiB of memory.
func TestZeroTouch_InstallSurvivesPowerCuts(t *testing.T) {
	parallel(t)
	m := startMachine(t, vm.Options{Disk: emptyDisk(t), CD: bareSystem.installerISO(t, siteConfig(t, 1, false))})
	for _, step := range []string{"write the active slot", "create COS_OEM"} {
		m.waitConsole(bootTimeout, "Installing Muster in 5 seconds")
		m.waitConsole(installTimeout, step)
		m.PowerCut()
		m.powerOn()
	}
	m.waitConsole(bootTimeout, "Installing Muster in 5 seconds")
	m.waitConsole(installTimeout, "Muster is installed on")
	m.waitReady()
	requireLayoutAndVersion(t, m, "v1")
}

// The cable is unplugged at first boot. Then the server dies while the live system is loading, and the cable is
// unplugged again. Needs 2 GiB of memory.
func TestZeroTouch_InstallSurvivesNetworkOutages(t *testing.T) {
	parallel(t)
	server := newNetbootServer(t, bareSystem, siteConfig(t, 1, false))
	stop := server.serve(1)
	m := startMachine(t, server.machineOptions("cn", emptyDisk(t)))
	require.NoError(t, server.network.Unplug(m.Machine, true))
	ctx, cancel := context.WithTimeout(t.Context(), bootTimeout)
	defer cancel()
	require.NoError(t, m.WaitBoots(ctx, 2), "a BIOS that finds no boot device reboots")
	require.NoError(t, server.network.Unplug(m.Machine, false))

	isLoading := func() bool { return strings.Contains(server.output(), "loading the live system") }
	require.Eventually(t, isLoading, bootTimeout, time.Second/10)
	stop()
	m.waitConsole(shellTimeout, "; retrying (")
	server.serve(1)
	require.NoError(t, server.network.Unplug(m.Machine, true))
	time.Sleep(10 * time.Second) // longer than any packet delay
	require.NoError(t, server.network.Unplug(m.Machine, false))
	server.wait()
	m.waitReady()
	requireLayoutAndVersion(t, m, "v1")
}

// bootSector returns a boot sector that prints text on the serial port and halts.
func bootSector(text string) []byte {
	return append([]byte{
		0x31, 0xc0, 0x8e, 0xd8, 0xfc, // xor ax, ax; mov ds, ax; cld
		0xbe, 0x16, 0x7c, 0xba, 0xf8, 0x03, // mov si, text; mov dx, COM1
		0xac, 0x84, 0xc0, 0x74, 0x03, 0xee, 0xeb, 0xf8, // next: lodsb; test al, al; jz end; out dx, al; jmp next
		0xf4, 0xeb, 0xfd, // end: hlt; jmp end
	}, text+"\r\n\x00"...)
}

// Any machine in an office may try PXE first. An unrelated machine must soon fall back to its own system, and get no
// further PXE offer. Needs 2 GiB of memory.
func TestZeroTouch_InstalledMachineBootsItsOwnOS(t *testing.T) {
	t.Parallel()
	t.Run("which is not ours", func(t *testing.T) {
		parallel(t)
		base := filepath.Join(t.TempDir(), "own.raw")
		runCommand(t, "sh", "-ec", "truncate -s 10G $1 && sgdisk -n1:2048:+1G -c1:mine $1", "sh", base)
		f, err := os.OpenFile(base, os.O_WRONLY, 0)
		require.NoError(t, err)
		_, err = f.WriteAt(bootSector("my own system"), 0)
		require.NoError(t, errors.Join(err, f.Close()))
		disk, server := newOverlay(t, base), newNetbootServer(t, bareSystem, siteConfig(t, 1, false))
		server.serve(1)
		m := startMachine(t, server.machineOptions("nc", disk))
		m.waitConsole(bootTimeout, `contains partition "mine"`)
		m.waitConsole(shellTimeout, "NOT INSTALLED. Rebooting into the existing system.")
		m.waitConsole(bootTimeout, "my own system")
		t.Log(server.output())
		require.Contains(t, server.output(), "not installed; booting its existing system")
		require.NotContains(t, server.output(), "of 1 machines have received the configuration")
		m.PowerCut()
		requireDiskUnchanged(t, base, disk)
	})
	t.Run("which another laptop has installed", func(t *testing.T) {
		parallel(t)
		server := newNetbootServer(t, bareSystem, siteConfig(t, 1, false))
		disk := newOverlay(t, formedDisk(t, bareSystem))
		server.serve(1)
		m := startMachine(t, server.machineOptions("nc", disk))
		m.waitConsole(bootTimeout, "Rebooting from that disk.")
		m.waitReady()
		require.NotContains(t, server.output(), "of 1 machines have received the configuration")
	})
}

// Needs 3 GiB of memory.
func TestZeroTouch_AcceptsOnlyCurrentPairingCode(t *testing.T) {
	t.Parallel()
	acquireCapacity(t, 2)
	network := newNetwork(t)
	member := startFormed(t, vm.Options{Name: testName(t) + "-member", Network: network})
	m := startMachine(t, vm.Options{
		Name: testName(t) + "-new", Disk: emptyDisk(t), CD: bareSystem.installerISO(t, ""), Network: network,
	})
	requireRefused := func(words, wantOutput, wantConsole string) {
		t.Helper()
		_, err := member.try("muster deploy pair --yes " + words)
		var exit *vm.ExitError
		require.ErrorAs(t, err, &exit)
		require.Equal(t, 4, exit.Code, exit.Output)
		require.Contains(t, exit.Output, wantOutput)
		m.waitConsole(shellTimeout, wantConsole)
	}
	first := m.waitPairingCode()
	m.waitPairingAddress()
	known := strings.Fields(first)
	last := "zebra"
	if known[5] == last {
		last = "zoo"
	}
	wrong := strings.Join(append(known[:5:5], last), " ")
	for range 4 {
		requireRefused(wrong, "wrong pairing code", "sent a wrong pairing code. Attempts left")
	}
	m.Console().Skip()
	requireRefused(wrong, "wrong pairing code", "New pairing code")
	requireRefused(first, "pairing code has expired", "sent an expired pairing code.")

	m.Console().Skip()
	requireRefused(wrong, "wrong pairing code", "sent a wrong pairing code. Attempts left") // and redisplays the current code
	out := m.Console().String()
	second := out[strings.LastIndex(out, "muster deploy pair ")+len("muster deploy pair "):]
	second, _, _ = strings.Cut(second, "\n")
	require.NotEqual(t, first, second)

	// A third machine records the exchange and replays it.
	at, there := network.Address(m.MAC())
	require.True(t, there)
	proxy := newReplayProxy(t, network, netip.AddrPortFrom(at, 4847))
	require.Contains(t, member.sh("muster deploy pair --yes --at "+proxy.addr+" "+second), "accepted the configuration and is installing")
	proxy.replay()
	m.waitConsole(shellTimeout, "sent an invalid or replayed handshake")
	requireRefused(second, "was already used", "reused the pairing code.")

	m.waitConsole(installTimeout, "Muster is installed on")
	m.waitReady()
	require.Equal(t, member.status().Site, m.status().Site)
}

// replayProxy is a man in the middle that records the traffic sent to a machine.
type replayProxy struct {
	t         *testing.T
	network   *vm.Network
	target    netip.AddrPort
	addr      string // listen address
	recording chan []byte
}

func newReplayProxy(t *testing.T, network *vm.Network, machine netip.AddrPort) *replayProxy {
	t.Helper()
	const port = 4999
	listener, err := network.Listen(t.Context(), port)
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	p := &replayProxy{t, network, machine, netip.AddrPortFrom(vm.Host, port).String(), make(chan []byte, 1)}
	go func() {
		victim, err := listener.Accept()
		if err != nil {
			return
		}
		defer victim.Close()
		to, err := network.Dial(t.Context(), machine)
		if err != nil {
			return
		}
		defer to.Close()
		var recording bytes.Buffer
		go func() { _, _ = io.Copy(victim, to); _ = victim.Close() }()
		_, _ = io.Copy(io.MultiWriter(to, &recording), victim)
		p.recording <- recording.Bytes()
	}()
	return p
}

func (p *replayProxy) replay() {
	p.t.Helper()
	recording := <-p.recording
	require.NotContains(p.t, string(recording), "network_token")
	conn, err := p.network.Dial(p.t.Context(), p.target)
	require.NoError(p.t, err)
	defer conn.Close()
	_, err = conn.Write(recording)
	require.NoError(p.t, err)
	_, _ = io.Copy(io.Discard, conn) // until the peer disconnects
}
