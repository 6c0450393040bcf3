package checks

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/health"
)

func TestHardware_MeasuresUsageSinceLastProbe(t *testing.T) {
	host := &fakeHost{cpuTime: 1000, idleTime: 900, free: 453 << 20}
	h := &Hardware{Host: host, Disk: &Disk{}}
	h.measureUsage()
	host.cpuTime += 100
	host.idleTime += 25
	h.measureUsage()
	require.Equal(t, &api.Usage{CPU: 75, Memory: 50}, h.usage.Load())
	h.measureUsage()
	require.Zero(t, h.usage.Load().CPU, "no time has passed")
}

func TestMonitor_KeepsUsageWithoutTreatingItAsChange(t *testing.T) {
	var m Monitor
	require.Nil(t, m.Usage("worker"))
	m.receive("worker", health.Report{})
	usage := &api.Usage{CPU: 7}
	require.False(t, m.receive("worker", health.Report{Usage: usage}.Bounded(false)))
	require.Equal(t, usage, m.Usage("worker"))
}
