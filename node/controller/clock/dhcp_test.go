package clock

import (
	"context"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
)

// offerServer makes DHCP name a server that is down, and one that is ahead of the machine's clock.
func (m *machine) offerServer(ahead time.Duration) {
	path := m.controller.Root + networkStateFile
	require.NoError(m.t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(m.t, os.WriteFile(path, []byte("DNS=192.0.2.3\nNTP=192.0.2.2 192.0.2.1\n"), 0o644))
	m.serverAhead = ahead
}

func (m *machine) Query(_ context.Context, server netip.Addr) (time.Duration, error) {
	if server != netip.MustParseAddr("192.0.2.1") {
		return 0, os.ErrDeadlineExceeded
	}
	return m.serverAhead, nil
}

func (m *machine) Slew(ctx context.Context, offset time.Duration) error {
	m.Uptime += offset
	return m.Step(ctx, offset)
}

func (m *machine) Step(_ context.Context, offset time.Duration) error {
	m.Now = m.Now.Add(offset)
	m.serverAhead -= offset
	return nil
}

// newConfirmedMaster returns the only master of a site without an uplink.
func newConfirmedMaster(t *testing.T) *machine {
	m := newMachine(t, "m1")
	m.gainMajority()
	m.after(0)
	m.requireRank(confirmDelay, confirmed)
	return m
}

func TestDHCP_CannotStepConfirmedClock(t *testing.T) {
	for _, lie := range []time.Duration{11 * year, -2 * maxDrift} {
		m := newConfirmedMaster(t)
		m.offerServer(lie)
		m.restartAgent()
		m.after(0)
		m.requireRank(queryInterval, confirmed)
		require.Equal(t, []condition.Code{condition.TimeServerRejected}, m.conditions.Codes())

		m.Now = m.Now.Add(time.Hour) // an admin's `date -s`
		m.after(0)
		m.after(queryInterval)
		require.Equal(t, lie, m.serverAhead)

		m.offerServer(0)
		m.after(queryInterval)
		require.Empty(t, m.conditions)
	}
}

func TestDHCP_CorrectsDriftAtLimitedRate(t *testing.T) {
	for drift, slew := range map[time.Duration]time.Duration{maxDrift: maxSlew, -maxDrift: -maxSlew} {
		m := newConfirmedMaster(t)
		m.offerServer(drift)
		for range 10 {
			m.requireRank(queryInterval/2+time.Second, confirmed)
		}
		require.Equal(t, drift-5*slew, m.serverAhead)
	}
}

func TestDHCP_RecoversClockAfterReboot(t *testing.T) {
	for name, tc := range map[string]struct {
		now, rtc time.Time
		behind   time.Duration
	}{
		"dead battery":                {noon, time.Time{}, year},
		"off for a year":              {noon.Add(year), noon.Add(year), 10 * time.Minute},
		"off for a year, perfect RTC": {noon.Add(year), noon.Add(year), 0},
		"RTC in local time":           {noon.Add(time.Hour), noon.Add(time.Hour), -time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			m := newConfirmedMaster(t)
			m.boot(tc.now, tc.rtc)
			m.offerServer(tc.behind)
			m.after(0)
			m.after(queryInterval / 2)
			require.Equal(t, tc.behind, m.serverAhead, "configured servers have a head start")
			m.requireRank(queryInterval/2, plausible)
			require.Zero(t, m.serverAhead)
			m.requireRank(confirmDelay, confirmed)
			require.Equal(t, m.Now, m.rtc)
		})
	}
}

func TestDHCP_CannotPutOffConfirmation(t *testing.T) {
	m := newMachine(t, "m1")
	m.gainMajority()
	m.after(0)
	for range confirmDelay / queryInterval {
		m.offerServer(time.Hour)
		m.after(queryInterval)
	}
	m.requireRank(0, confirmed)
}

func TestDHCP_DoesNotConfirmClockOfNewNode(t *testing.T) {
	m := newMachine(t, "m1")
	m.site.State.FoundingMasters = nil
	m.Stratum, m.Following = 2, true // as before it joined
	m.requireRank(0, suspect)
}

func TestDHCP_IsTheLastResort(t *testing.T) {
	for name, prepare := range map[string]func(*machine){
		"follows a suspect master": func(m *machine) { m.Stratum, m.Following = 16, true },
		"chronyd was stopped":      func(m *machine) { m.Stopped = true },
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, "m1")
			prepare(m)
			m.offerServer(year)
			m.after(0)
			m.after(queryInterval)
			require.Equal(t, year, m.serverAhead)
		})
	}
}

func TestDHCP_CannotEnterSiteThroughRebootedNode(t *testing.T) {
	for hasMesh, remaining := range map[bool]time.Duration{true: year, false: 0} {
		lan := controllertest.NewLANSite(t)
		lan.Publish("m2", site.Facts{ClockStratum: int(confirmed)})
		m := newMachine(t, "m1")
		m.site = lan.SnapshotOf("m2") // in which m2 is online
		m.site.Self = lan.ID("m1")
		m.controller.HasMesh = hasMesh
		m.offerServer(year)
		m.after(0)
		m.after(queryInterval)
		require.Equal(t, remaining, m.serverAhead, "with a mesh: %t", hasMesh)
	}
}
