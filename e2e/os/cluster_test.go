package os_test

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/e2e/internal/vm"
)

// startTwoMachines boots two machines from one disk image on one segment. They differ only in MAC address and by
// common.ClockOffset, which applies to the second.
func startTwoMachines(t *testing.T, k3s bool, common vm.Options) (master, worker *machine) {
	t.Helper()
	n := newNetwork(t)
	disk := systemFor(k3s).disk(t, testName(t), siteConfig(t, 2, k3s))
	var machines []*machine
	for i := range 2 {
		opts := common
		opts.Name, opts.Disk, opts.Network = fmt.Sprintf("%s-%d", testName(t), i+1), newOverlay(t, disk), n
		opts.ClockOffset *= time.Duration(i)
		machines = append(machines, startMachine(t, opts))
	}
	for _, m := range machines {
		m.waitReady()
	}
	for _, m := range machines {
		switch role := m.status().Role; role {
		case "worker":
			worker = m
		default:
			require.Contains(t, []string{"master", "master/clusterinit"}, role)
			master = m
		}
	}
	require.NotNil(t, master)
	require.NotNil(t, worker)
	return master, worker
}

// Emulated machines need almost ten minutes to form a site with Kubernetes, so all such checks share this one. The test
// is not parallel: a starved K3s server restarts, and a worker does not blame its image while the API server is down.
func TestDiskImage_TwoMachinesBecomeMasterAndWorker(t *testing.T) {
	master, worker := startTwoMachines(t, true, vm.Options{CPUs: 2}) // K3s starts too slowly with one
	m, w := master.status(), worker.status()
	require.NotEqual(t, m.ID, w.ID)
	require.NotEqual(t, m.Address, w.Address)
	require.Equal(t, m.Site, w.Site)
	require.NotEqual(t, master.sh("cat /etc/machine-id"), worker.sh("cat /etc/machine-id"))
	nodes := strings.Split(master.sh("k3s kubectl get nodes --no-headers"), "\n")
	require.Len(t, nodes, 2)
	for _, node := range nodes {
		require.Contains(t, node, " Ready ")
	}

	subtests := []struct {
		name string
		run  func(t *testing.T, master, worker *machine)
	}{
		{"pods reach each other", requirePodsReachEachOther},
		{"packets go through the kernel's device", requireKernelDevice},
		{"a new image is kept while the site is down", requireNoRollbackDuringOutage},
		{"an image whose K3s never starts is rolled back", requireRollbackOfDeadK3s},
	}
	for _, subtest := range subtests { // each depends on the previous ones
		if !t.Run(subtest.name, func(t *testing.T) { subtest.run(t, master.withT(t), worker.withT(t)) }) {
			return
		}
	}
}

func requireRollbackOfDeadK3s(t *testing.T, master, worker *machine) {
	bad := bareSystem.push(t, "v3-k3s-dead") // this K3s exits on every start
	requireRolloutHalts(t, master, []*machine{master, worker}, bad,
		condition.ComponentFailed, condition.ComponentFailedOnOnlyMaster, condition.ComponentStartFailed)
}

// requireKernelDevice checks that pings succeed while the agents are stopped or restarting.
func requireKernelDevice(t *testing.T, master, worker *machine) {
	m, w := master.status(), worker.status()
	ping := "ping -q -c 1 -W 5 " + m.Address
	worker.sh(ping)
	device := worker.sh("ip -o -4 address show | awk -v a=" + w.Address + " 'index($4, a \"/\") == 1 {print $2}'")
	require.Contains(t, worker.sh("ip -d link show "+device), "wireguard")
	worker.sh("systemctl stop muster")
	master.sh("systemctl stop muster")
	worker.sh(ping)
	master.sh("systemctl start muster")
	worker.sh("systemd-run -q --unit=pings -p StandardOutput=file:/run/pings ping -i 0.2 " + m.Address +
		"; systemctl restart muster")
	master.waitReady()
	worker.waitReady()
	worker.sh("until [ $(grep -c 'bytes from' /run/pings) -ge 50 ]; do sleep 0.2; done")
	out := worker.sh(
		"systemctl kill --signal=INT pings; while systemctl -q is-active pings; do sleep 0.2; done; cat /run/pings")
	var sent, received int
	_, summary, _ := strings.Cut(out, "statistics ---\n")
	_, err := fmt.Sscanf(summary, "%d packets transmitted, %d received", &sent, &received)
	require.NoError(t, err, out)
	require.LessOrEqual(t, sent-received, 1, "the last was on its way: %s", out)
}

// requireNoRollbackDuringOutage upgrades the worker while the only master is off. The health check must stay pending
// until the master returns, and the node must report that.
func requireNoRollbackDuringOutage(t *testing.T, master, worker *machine) {
	v2 := fullSystem.push(t, "v2")
	master.PowerCut()
	worker.upgrade(v2)
	worker.reboot()
	worker.waitBooted("active", bootTimeout)
	require.Equal(t, "v2", worker.version())
	boots := worker.Boots()
	// Wait beyond the health deadline. Meanwhile, build the disk that other tests need.
	deadline := time.Now().Add(healthDeadline + time.Minute)
	formedDisk(t, bareSystem)
	time.Sleep(time.Until(deadline))
	require.Equal(t, boots, worker.Boots(), "the node rebooted")
	s := worker.state()
	require.Equal(t, "active", s.Booted)
	require.False(t, s.Slots["active"].Good)
	require.Empty(t, s.Quarantined)
	why, err := worker.try(whyCommand)
	require.NoError(t, err)
	require.Contains(t, why, string(condition.ImageOnTrial))
	require.Regexp(t, "(?i)API server|master", why)

	master.powerOn()
	worker.waitReady()
	worker.waitGood()
	require.Equal(t, boots, worker.Boots())
	require.Equal(t, "v2", worker.version())
}

// Runs without Kubernetes, whose certificates are not yet valid for a node whose clock is behind.
func TestClockSkew_MachinesAnHourApartFormOneSite(t *testing.T) {
	parallel(t)
	const withoutChrony = "systemctl mask --now chrony"
	accurate, skewed := startTwoMachines(t, false, vm.Options{ClockOffset: time.Hour, Script: withoutChrony})
	hoursApart := func() float64 {
		now, err := strconv.ParseInt(skewed.sh("date +%s"), 10, 64)
		require.NoError(t, err)
		return time.Until(time.Unix(now, 0)).Hours()
	}
	waitPing := func(from *machine, to status) {
		from.eventually(time.Minute, "a ping to be answered", func() bool {
			_, err := from.try("ping -q -c 1 -W 2 " + to.Address)
			return err == nil
		})
	}
	if hoursApart() < 0.5 {
		accurate, skewed = skewed, accurate
	}
	require.InDelta(t, 1, hoursApart(), 0.2)
	r, w := accurate.status(), skewed.status()
	waitPing(skewed, r)
	waitPing(accurate, w)

	// With a dead RTC battery the machine boots in the past, and WireGuard rejects its handshakes as replays.
	// systemd would correct the clock from the timestamp that the agent saves every minute, so remove that.
	skewed.sh("systemctl stop muster && rm -f /var/lib/systemd/timesync/clock && sync")
	skewed.PowerCut()
	skewed.SetClockOffset(-time.Hour)
	skewed.powerOn()
	skewed.waitReady()
	require.InDelta(t, -1, hoursApart(), 0.2)
	waitPing(skewed, r)
	waitPing(accurate, w)
	require.Equal(t, w.identity(), skewed.status().identity())
	require.Equal(t, r.identity(), accurate.status().identity())

	// Step the clock of a running machine.
	accurate.sh("date -s '+3 hours' >/dev/null")
	waitPing(skewed, r)
	waitPing(accurate, w)
	accurate.waitReady()
	require.Equal(t, w.identity(), skewed.status().identity())

	worker, master := accurate, skewed
	if r.Role != "worker" {
		worker, master = skewed, accurate
	}
	t.Run("a reset machine keeps OEM and joins as a new node", func(t *testing.T) {
		requireRejoinAfterReset(t, master.withT(t), worker.withT(t))
	})
}

// identity returns the fields that must survive clock changes.
func (s status) identity() [4]string { return [4]string{s.ID, s.Site, s.Role, s.Address} }

// requireRejoinAfterReset resets the worker of a site whose master stays up.
func requireRejoinAfterReset(t *testing.T, master, m *machine) {
	before := m.status()
	id := m.sh("cat /etc/machine-id")
	m.sh("echo 1 >/usr/local/gone; echo 1 >/oem/kept; sync")
	boots := m.Boots()
	_, err := m.try("muster os reset --yes")
	var exit *vm.ExitError
	require.False(t, errors.As(err, &exit), "%v", err) // the reboot may cut off the output
	// The machine boots into recovery, then back automatically.
	m.eventually(fallbackTimeout, "the machine to be back", func() bool {
		return m.Boots() >= boots+2 && m.bootReport().Slot == "active"
	})
	m.waitReady()
	after := m.status()
	require.NotEqual(t, before.ID, after.ID, "a new node")
	require.NotEqual(t, before.Address, after.Address, "no address is given twice")
	require.Equal(t, before.Site, after.Site)
	require.Equal(t, "worker", after.Role)
	require.NotEqual(t, id, m.sh("cat /etc/machine-id"))
	require.Equal(t, "/oem/90_custom.yaml /oem/kept",
		m.sh("ls /oem/90_custom.yaml /oem/kept /usr/local/gone 2>/dev/null | tr '\\n' ' ' | sed 's/ $//'"))
	// The node left before the reset, so the site does not wait for its old identity.
	nodes := master.sh("muster nodes -o json")
	require.Contains(t, nodes, after.ID)
	require.NotContains(t, nodes, before.ID)
}
