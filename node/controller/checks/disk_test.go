package checks

import (
	"errors"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

func TestLatencyCheck_ReportsSlowDiskOnMaster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &site.Snapshot{Self: "a"}
		s.State.Policy.Kubernetes = true
		s.State.Roles = map[roles.NodeID]roles.Role{"a": roles.Master}
		host := &fakeHost{latency: 15 * time.Millisecond}
		disk := &Disk{Host: host, Dirs: []string{"/state"}}
		after := func(d time.Duration) (last condition.List) {
			t.Helper()
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(health.Interval) {
				disk.Probe(t.Context(), s)
				last = disk.checkLatency(s).List()
			}
			return last
		}
		slow := condition.DiskTooSlow.New("latency", "730ms").List()
		require.Empty(t, after(time.Hour))
		host.latency = 730 * time.Millisecond
		require.Empty(t, after(4*time.Minute), "another program may have written a lot")
		require.Equal(t, slow, after(10*time.Minute))
		host.latency = 0
		host.err = errors.New("no space left")
		require.Equal(t, slow, after(time.Hour), "nothing is known that is newer")

		s.State.Roles["a"] = roles.Worker
		require.Empty(t, after(time.Hour), "workers keep nothing of the cluster")
	})
}

func TestSyncWrite_ReusesOneFile(t *testing.T) {
	dir := t.TempDir()
	for range 2 {
		elapsed, err := Linux{}.SyncWrite(dir)
		require.NoError(t, err)
		require.Positive(t, elapsed)
	}
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Len(t, left, 1)
	_, err = Linux{}.Usage(dir + "/k3s")
	require.ErrorIs(t, err, os.ErrNotExist)
}

func TestDisk_ReportsFillingWithHysteresis(t *testing.T) {
	host := &fakeHost{}
	disk := &Disk{Host: host, Dirs: []string{"/state", "/same-device"}}
	withFree := func(free, total uint64) condition.List {
		host.usage = Usage{Bytes: total << 30, FreeBytes: free << 30}
		return disk.Probe(t.Context(), nil).Causes
	}
	require.Empty(t, withFree(16, 100))
	filling := condition.DiskFilling.New("path", "/state", "percent", 14, "resource", "space", "volume", "shop/db")
	require.Equal(t, filling.List(), withFree(14, 100))
	require.NotEmpty(t, withFree(17, 100))
	require.Empty(t, withFree(18, 100))
	require.Empty(t, withFree(100, 1000), "a large disk has room")
	require.NotEmpty(t, withFree(55, 1000), "but the kubelet evicts by percentage")

	host.usage = Usage{Inodes: 100, FreeInodes: 9}
	host.err = syscall.ENOSPC
	require.Equal(t, []condition.Code{condition.DiskFilling, condition.DiskFull}, disk.Probe(t.Context(), nil).Causes.Codes())
}

func TestHardware_ReportsFailingSMARTHealth(t *testing.T) {
	dir := t.TempDir()
	const smartctl = `#!/bin/sh
case "$*" in
--scan) printf '/dev/sda -d scsi # good\n/dev/sdb -d sat # asleep\n/dev/nvme0 -d nvme # failing\n' ;;
*/dev/sdb) exit 2 ;;
*/dev/nvme0) exit 24 ;;
esac
`
	require.NoError(t, os.WriteFile(dir+"/smartctl", []byte(smartctl), 0o700))
	t.Setenv("PATH", dir)
	hardware := &Hardware{Host: &fakeHost{failing: Linux{}.FailingDisks(t.Context())}, Disk: &Disk{}}
	require.Equal(t, condition.DiskFailing.New("device", "/dev/nvme0").List(), hardware.Probe(t.Context(), &site.Snapshot{}).Causes)
}

func TestDisk_FreesItsReserveOnlyWhenFull(t *testing.T) {
	host := &fakeHost{}
	disk := &Disk{Host: host, Dirs: []string{"/state"}}
	reservedWith := func(free uint64) int64 {
		host.usage = Usage{Bytes: 100 << 30, FreeBytes: free << 30}
		disk.Probe(t.Context(), nil)
		return host.reserved
	}
	require.Positive(t, reservedWith(50))
	require.Positive(t, reservedWith(1))
	require.Zero(t, reservedWith(0))
	require.Equal(t, condition.DiskFull, disk.Blockage().Code)
	require.Zero(t, reservedWith(1))
	require.Positive(t, reservedWith(50))
	require.Zero(t, disk.Blockage())
}

func TestDisk_IsHungOnlyWhileNoWriteCompletes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := &fakeHost{delay: time.Minute}
		disk := &Disk{Host: host, Dirs: []string{"/state"}}
		go disk.Probe(t.Context(), nil)
		time.Sleep(hangTimeout - time.Second)
		require.False(t, disk.IsHung())
		time.Sleep(time.Second)
		require.True(t, disk.IsHung())
		host.written.Add(1)
		require.Zero(t, disk.StalledFor(), "the disk is only slow")
		time.Sleep(time.Minute)
		require.False(t, disk.IsHung())
	})
}
