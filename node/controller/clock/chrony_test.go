package clock

import (
	"context"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/node/controller/controllertest"
)

const (
	inMachineEnv = "MUSTER_TEST_IN_MACHINE"
	chronyLog    = "/run/chrony.log"
)

// chronyHost is the host of testdata/machine. It has a working RTC, and can skip time.
type chronyHost struct {
	Linux
	skipped time.Duration
	stepped time.Duration // stands in for `date -s`
}

func (h *chronyHost) Read(ctx context.Context, withChrony bool) (Reading, error) {
	r, err := h.Linux.Read(ctx, withChrony)
	r.Now = r.Now.Add(h.skipped + h.stepped)
	r.Uptime += h.skipped
	return r, err
}

func (h *chronyHost) RTC() time.Time { return time.Now().Add(h.skipped) }

func TestLongChrony_LANDoesNotOwnTheClock(t *testing.T) {
	systemtest.Needs(t, "root")
	if os.Getenv(inMachineEnv) == "" {
		runInMachine(t)
		return
	}
	const lie = 11 * year
	moveServer := func(offset time.Duration) { run(t, "chronyc", "-h", "/run/lan/socket", offsetCommand(offset)) }
	host, m := &chronyHost{}, newMachine(t, "m1")
	m.gainMajority()
	c := &Controller{Env: controllertest.Env(nil), Host: host, HasMesh: true}
	after := func(d time.Duration) []condition.Code {
		host.skipped += d
		result, err := c.Reconcile(t.Context(), m.site)
		require.NoError(t, err)
		return result.Conditions.Codes()
	}
	waitForText(t, networkStateFile, "NTP=192.0.2.1")
	waitForText(t, "/run/dnsmasq.log", "DHCPINFORMATION-REQUEST")
	run(t, "systemctl", "restart", "ntp-sources.service") // before the machine has a site
	after(0)

	t.Log("a confirmed clock takes no step")
	moveServer(lie)
	after(confirmDelay)
	require.Equal(t, []condition.Code{condition.TimeServerRejected}, after(queryInterval))
	require.Zero(t, takeCorrections(t))
	require.Empty(t, run(t, "chronyc", "-c", "sources"))
	require.Equal(t, "pool 2.debian.pool.ntp.org iburst trust", run(t, "cat", "/run/chrony-dhcp/muster.sources"))

	t.Log("its drift is corrected")
	moveServer(-lie)
	moveServer(maxDrift / 2)
	require.Empty(t, after(queryInterval))
	remaining, err := strconv.ParseFloat(strings.Split(run(t, "chronyc", "-c", "tracking"), ",")[4], 64)
	require.NoError(t, err)
	require.InDelta(t, maxSlew.Seconds(), remaining, 0.001)

	t.Log("nor does it take a step from a host that poses as the default pool")
	restartWith := func(path, text string) {
		require.NoError(t, os.WriteFile(path, []byte(text+"\n"), 0o644))
		run(t, "systemctl", "restart", "chrony.service") // otherwise chronyd doubts the change for ten minutes
		takeCorrections(t)
		waitForText(t, chronyLog, "exceeds the allowed maximum")
	}
	moveServer(lie)
	restartWith("/etc/hosts", "192.0.2.1 2.debian.pool.ntp.org")
	run(t, "mv", networkStateFile, "/run/state") // so that the condition is not about DHCP's server
	require.Equal(t, []condition.Code{condition.TimeServerRejected}, after(queryInterval))
	run(t, "mv", "/run/state", networkStateFile)
	require.NotContains(t, run(t, "cat", chronyLog), "Could not step")
	require.Zero(t, takeCorrections(t))

	t.Log("an authenticated source steps it, and so does an admin's reference")
	const local = "/etc/chrony/conf.d/test.conf"
	for _, config := range []string{"server 192.0.2.1 iburst nts\nntstrustedcerts /run/nts.crt", "server 10.1.0.1 iburst"} {
		require.NoError(t, os.Truncate("/etc/hosts", 0))
		restartWith(local, config)
		host.skipped += queryInterval
		_, err = c.Reconcile(t.Context(), m.site)
		require.ErrorContains(t, err, "set the clock", "chronyd lacks the privilege")
		require.InEpsilon(t, lie.Seconds(), takeCorrections(t), 1e-6)
	}
	run(t, "rm", local)

	t.Log("after the remedy, the pool steps it")
	require.NoError(t, os.WriteFile("/etc/hosts", []byte("192.0.2.1 2.debian.pool.ntp.org\n"), 0o644))
	host.stepped = time.Hour
	after(0)
	waitForText(t, chronyLog, "System clock wrong by 3468960")
	waitForText(t, chronyLog, "Could not step")

	t.Log("after a reboot, so does DHCP's")
	run(t, "rm", "/etc/hosts", stateFile)
	c = &Controller{Env: c.Env, Host: host, HasMesh: true}
	after(0)
	takeCorrections(t)
	host.skipped += queryInterval
	_, err = c.Reconcile(t.Context(), m.site)
	require.ErrorContains(t, err, "set the clock", "chronyd lacks the privilege")
	waitForText(t, chronyLog, "Could not step")
	require.InDelta(t, (lie + maxDrift/2).Seconds(), takeCorrections(t), 1)

	require.NotContains(t, run(t, "grep", "^NTP=", networkStateFile), "fd00:", "DHCPv6 names no server")
}

// runInMachine runs the calling test again, in testdata/machine.
func runInMachine(t *testing.T) {
	run(t, "../../../hack/install", "dnsmasq:dnsmasq-base")
	self, err := os.Executable()
	require.NoError(t, err)
	t.Setenv("OS_KERNEL", "linux-image-cloud-"+runtime.GOARCH) // the smallest, which the VM tests use too
	base := run(t, "../../../deploy/os/base")
	cmd := exec.CommandContext(t.Context(), "testdata/machine", base, t.TempDir(), self, "-test.run=^"+t.Name()+"$")
	cmd.Env = []string{inMachineEnv + "=1", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"}
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
}

func run(t *testing.T, name string, args ...string) string {
	t.Helper()
	out, err := process.Output(t.Context(), name, args...)
	require.NoError(t, err, out)
	return strings.TrimSpace(out)
}

func waitForText(t *testing.T, path, want string) {
	t.Helper()
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		text, _ := os.ReadFile(path) // it may not exist yet
		assert.Contains(t, string(text), want)
	}, time.Minute, 100*time.Millisecond)
}

// takeCorrections empties chronyd's log, and returns the seconds that it was told to add to the clock.
func takeCorrections(t *testing.T) (sum float64) {
	t.Helper()
	for _, match := range regexp.MustCompile(`delta offset of (\S+)`).FindAllStringSubmatch(run(t, "cat", chronyLog), -1) {
		seconds, err := strconv.ParseFloat(match[1], 64)
		require.NoError(t, err)
		sum -= seconds
	}
	require.NoError(t, os.Truncate(chronyLog, 0))
	return sum
}
