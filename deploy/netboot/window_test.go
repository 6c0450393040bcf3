package netboot

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

// fixture holds the state that survives a server restart.
type fixture struct {
	t        testing.TB
	path     string
	now      time.Time
	messages []string
}

func newFixture(t testing.TB) *fixture {
	return &fixture{
		t: t, path: filepath.Join(t.TempDir(), WindowFile), now: time.Date(2026, 12, 21, 14, 0, 0, 0, time.UTC),
	}
}

// open starts or restarts the server.
func (fx *fixture) open(machines int) *Window {
	fx.t.Helper()
	w, err := openWindow(fx.path, machines, 2*time.Hour,
		func(machine, what string) { fx.messages = append(fx.messages, machine+" "+what) }, func() time.Time { return fx.now })
	require.NoError(fx.t, err)
	return w
}

// takeMessages returns the notifications since the last call.
func (fx *fixture) takeMessages() string {
	messages := strings.Join(fx.messages, "\n")
	fx.messages = nil
	return messages
}

func testMAC(n int) string { return fmt.Sprintf("52:54:00:4d:55:%02x", n) }

// testMachine returns a machine with two NICs.
func testMachine(n int) Machine {
	return Machine{UUID: "same-for-all", MACs: []string{testMAC(n), testMAC(n + 100)}, secret: []byte{byte(n)}}
}

func admit(w *Window, m Machine) error {
	proof := sha256.Sum256(m.secret)
	return w.admit(m, proof[:])
}

func biosClient(n int) bootClient {
	return bootClient{mac: testMAC(n), firmware: firmware{kind: clientBIOS}}
}

func TestNetbootWindow_CountsMachinesNotRequests(t *testing.T) {
	fx := newFixture(t)
	w := fx.open(2)
	for n := range 3 {
		require.True(t, w.offer(biosClient(n)))
	}
	require.NoError(t, admit(w, testMachine(0)))
	require.NoError(t, admit(w, testMachine(0)), "a machine may retry after a power cut")
	require.NoError(t, admit(w, testMachine(1)))
	require.Contains(t, fx.takeMessages(), testMAC(1)+" installing; 2 of 2 machines have received the configuration")
	for range 3 {
		require.ErrorContains(t, admit(w, testMachine(2)), "the machine limit is reached (2 of 2); raise it with --max")
	}
	require.Len(t, fx.messages, 1, "repeated refusals are reported once")

	w = fx.open(2) // restart the server
	require.False(t, w.offer(biosClient(2)))
	require.True(t, w.offer(biosClient(101)), "an admitted machine may start over, from any of its NICs")
	require.ErrorContains(t, admit(w, testMachine(2)), "2 of 2")
	require.NoError(t, admit(w, testMachine(1)))
	require.NoError(t, admit(fx.open(3), testMachine(2)))
}

func TestNetbootWindow_ReportsEveryConfigFetch(t *testing.T) {
	fx := newFixture(t)
	w := fx.open(2)
	require.NoError(t, admit(w, testMachine(0)))
	require.Equal(t, testMAC(0)+" installing; 1 of 2 machines have received the configuration", fx.takeMessages())
	for n := 2; n < 20; n++ { // one power cut, then an attacker impersonates the machine
		if n%5 == 0 {
			w = fx.open(2) // restart the server
		}
		require.NoError(t, admit(w, testMachine(0)))
		require.Equal(t, fmt.Sprintf("%s installing; 1 of 2 machines have received the configuration; this machine has fetched it %d times, "+
			"so the machine either rebooted or is being impersonated", testMAC(0), n), fx.takeMessages())
		require.Equal(t, n, w.Installations()[0].ConfigFetches)
	}
}

func TestNetbootWindow_AdmitsNothingAfterDeadline(t *testing.T) {
	fx := newFixture(t)
	w := fx.open(2)
	require.NoError(t, admit(w, testMachine(0)))
	fx.now = fx.now.Add(time.Hour)
	w = fx.open(2)
	require.Equal(t, "16:00:00", w.Deadline().Format(time.TimeOnly), "a restart does not extend the deadline")
	fx.now = fx.now.Add(time.Hour)
	require.False(t, w.offer(biosClient(1)))
	for n := range 2 {
		require.ErrorContains(t, admit(w, testMachine(n)), "the enrolment period expired at 16:00:00")
	}
	w = fx.open(1)
	require.NoError(t, admit(w, testMachine(1)), "a new window resets the count")
}

func TestNetbootWindow_ResumesWithLaterDeadline(t *testing.T) {
	open := func(fx *fixture, machines int, duration time.Duration) *Window {
		w, err := openWindow(fx.path, machines, duration, func(string, string) {}, func() time.Time { return fx.now })
		require.NoError(t, err)
		return w
	}
	fx := newFixture(t)
	require.NoError(t, admit(open(fx, 3, 4*time.Hour), testMachine(0)))
	fx.now = fx.now.Add(time.Hour)
	w := open(fx, 3, time.Hour/2)
	require.Len(t, w.Installations(), 1, "the same window is resumed")
	require.Equal(t, "18:00:00", w.Deadline().Format(time.TimeOnly))
	require.Equal(t, "20:00:00", open(fx, 3, 6*time.Hour).Deadline().Format(time.TimeOnly))

	fx = newFixture(t)
	late := testMachine(0)
	require.NoError(t, admit(open(fx, 2, time.Hour), late))
	fx.now = fx.now.Add(time.Hour)
	w = open(fx, 2, 4*time.Hour)
	require.Empty(t, w.Installations(), "an expired window is not resumed with a longer duration")
	require.NoError(t, w.recordInstalled(late, late.secret, State{Joined: true}))
	require.Len(t, w.Installations(), 1, "a machine admitted earlier may finish")
	require.True(t, w.poll("") == false)
}

func TestNetbootWindow_StopsOfferingToInstalledMachine(t *testing.T) {
	fx := newFixture(t)
	w := fx.open(1)
	m := testMachine(0)
	require.NoError(t, admit(w, m))
	require.ErrorContains(t, w.recordInstalled(m, []byte("an unknown machine's"), State{}), "did not install")
	require.True(t, w.offer(biosClient(0)))

	require.NoError(t, w.recordWritten(m))
	require.False(t, w.offer(biosClient(0)), "firmware that tries PXE first falls through to the disk")
	fx.now = fx.now.Add(restartGracePeriod)
	require.True(t, w.offer(biosClient(0)), "a disk that fails to boot is reinstalled")
	require.NoError(t, admit(w, m))
	require.NoError(t, w.recordWritten(m))
	fx.now = fx.now.Add(restartGracePeriod)
	require.True(t, w.offer(biosClient(0)))
	require.NoError(t, w.recordWritten(m))
	fx.now = fx.now.Add(restartGracePeriod)
	require.False(t, w.offer(biosClient(0)), "the disk is written, and booting from it may take minutes")

	fx.takeMessages()
	require.NoError(t, w.recordInstalled(m, m.secret, State{
		Hostname: "n1", Conditions: condition.Reports{{Message: "2 more machines."}, {Message: "A health check."}},
	}))
	require.Equal(t, "n1 installed and booted from its disk\nn1 waiting: 2 more machines. A health check.",
		fx.takeMessages())
	require.False(t, w.poll(""), "the window stays open until the machines have joined")
	for range 3 { // across server restarts; the last two open new windows
		require.False(t, w.offer(biosClient(0)))
		require.ErrorContains(t, admit(w, m), "is already installed")
		w = fx.open(1)
		fx.now = fx.now.Add(2 * time.Hour)
	}
	require.NoError(t, w.recordInstalled(m, m.secret, State{Hostname: "n1", Joined: true}))
	require.Contains(t, fx.takeMessages(), "n1 joined the site")
}

func TestNetbootWindow_StopsOfferingToDeclinedMachine(t *testing.T) {
	fx := newFixture(t)
	w := fx.open(1)
	require.True(t, w.offer(biosClient(0)))
	fx.takeMessages()
	w.recordDeclined(testMachine(0), "/dev/sda holds Windows")
	require.Equal(t, testMAC(0)+" not installed; booting its existing system: /dev/sda holds Windows", fx.takeMessages())
	fx.now = fx.now.Add(time.Hour / 2)
	require.False(t, w.offer(biosClient(0)), "an installed machine is never offered a boot")
	require.True(t, w.isRefused(biosClient(0)), "also when the site's DHCP server sends it here")
	require.True(t, w.offer(biosClient(1)), "a declined machine does not count against the limit")
	require.True(t, fx.open(1).offer(biosClient(0)), "a new window offers a boot again")

	require.NoError(t, w.recordWritten(testMachine(1)))
	fx.now = fx.now.Add(time.Hour / 2)
	require.False(t, w.offer(biosClient(1)), "installed by an earlier server")

	require.NoError(t, admit(w, testMachine(0)), "manual installation")
	require.True(t, w.offer(biosClient(0)))
}

func TestNetbootWindow_ClosesWhenAllHaveJoined(t *testing.T) {
	fx := newFixture(t)
	w := fx.open(2)
	for n := range 2 {
		m := testMachine(n)
		require.NoError(t, admit(w, m))
		complete, err := w.close()
		require.NoError(t, err)
		require.False(t, complete)
		require.False(t, w.poll(""))
		require.NoError(t, w.recordInstalled(m, m.secret, State{Joined: true}))
	}
	require.True(t, w.poll(""))
	complete, err := w.close()
	require.NoError(t, err)
	require.True(t, complete)
	w = fx.open(1)
	require.Empty(t, w.Installations())
	require.NoError(t, admit(w, testMachine(2)))
}

func TestNetbootWindow_ReportsIgnoredOfferOnce(t *testing.T) {
	fx := newFixture(t)
	w := fx.open(1)
	require.True(t, w.offer(biosClient(0)))
	require.True(t, w.offer(biosClient(1)))
	require.False(t, w.offer(bootClient{mac: testMAC(2), unsupported: "its firmware is EFI ARM64"}))
	w.recordStep(testMAC(1), StepLoading, loadingMessage)
	fx.takeMessages()
	fx.now = fx.now.Add(offerTimeout)
	for range 2 {
		w.offer(biosClient(0))
		w.poll("set option 66")
	}
	require.Equal(t, testMAC(0)+" set option 66", fx.takeMessages())
	all := w.Installations()
	require.Len(t, all, 3)
	require.Equal(t, []string{"set option 66"}, all[0].WaitingFor)
	require.Equal(t, []string{"its firmware is EFI ARM64"}, all[2].WaitingFor)
}

func TestNetbootWindow_LimitsUnauthenticatedEntries(t *testing.T) {
	w := newFixture(t).open(1)
	require.NoError(t, admit(w, testMachine(0)))
	for n := range 2 * maxEntries {
		w.offer(bootClient{mac: fmt.Sprint(n), firmware: firmware{kind: clientBIOS}})
	}
	require.Len(t, w.state.Machines, maxEntries)
	require.True(t, w.offer(biosClient(0)), "admitted machines are not evicted")
}

func TestNetbootWindow_RejectsCorruptStateFile(t *testing.T) {
	fx := newFixture(t)
	require.NoError(t, os.WriteFile(fx.path, []byte("{"), 0o600))
	_, err := OpenWindow(fx.path, 1, time.Hour, nil)
	require.ErrorContains(t, err, fx.path)
}
