package clock

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

const year = 365 * 24 * time.Hour

var noon = time.Date(2030, time.May, 1, 12, 0, 0, 0, time.UTC)

// machine is a fake [Host] with its controller.
type machine struct {
	Reading
	t           *testing.T
	controller  *Controller
	site        *site.Snapshot
	rtc         time.Time
	restarts    int
	restartErr  error
	serverAhead time.Duration // the offset of DHCP's server
	sources     []Source
	conditions  condition.List
	facts       *site.Facts
}

func (m *machine) Read(_ context.Context, withChrony bool) (Reading, error) {
	if !withChrony {
		return Reading{Now: m.Now, Uptime: m.Uptime}, nil
	}
	return m.Reading, nil
}

func (m *machine) RTC() time.Time { return m.rtc }

func (m *machine) SetRTC(t time.Time) error {
	m.rtc = t
	return nil
}

func (m *machine) RestartChrony(context.Context) error {
	m.restarts++
	return m.restartErr
}

// newMachine returns a node of a site with the masters m1 and m2 and the worker w1. It has a working RTC, and m2
// has published that its clock is plausible.
func newMachine(t *testing.T, name string) *machine {
	lan := controllertest.NewLANSite(t)
	lan.Join("w1", roles.Worker)
	lan.Publish("m2", site.Facts{ClockStratum: int(plausible)})
	m := &machine{t: t, site: lan.SnapshotOf(name)}
	m.site.State.Addresses = map[roles.NodeID]netip.Addr{}
	for i, node := range []string{"m1", "m2", "w1"} {
		m.site.State.Addresses[lan.ID(node)] = netip.AddrFrom4([4]byte{10, 1, 0, byte(i + 1)})
	}
	m.controller = &Controller{Root: t.TempDir()}
	m.boot(noon, noon)
	return m
}

func (m *machine) boot(now, rtc time.Time) {
	require.NoError(m.t, os.RemoveAll(m.controller.Root+runDir))
	require.NoError(m.t, os.MkdirAll(m.controller.Root+runDir, 0o755))
	m.Reading, m.rtc = Reading{Now: now}, rtc
	m.restartAgent()
}

func (m *machine) restartAgent() {
	m.controller = &Controller{Env: controllertest.Env(nil), Host: m, HasMesh: true, Root: m.controller.Root}
}

// gainMajority makes the node the only master, because no other node of the snapshot is online.
func (m *machine) gainMajority() {
	m.site.State.Roles = map[roles.NodeID]roles.Role{m.site.Self: roles.Master}
}

// after lets time pass, reconciles, and returns chrony's configuration.
func (m *machine) after(d time.Duration) string {
	m.t.Helper()
	m.Now, m.Uptime, m.rtc = m.Now.Add(d), m.Uptime+d, m.rtc.Add(d)
	result, err := m.controller.Reconcile(m.t.Context(), m.site)
	require.NoError(m.t, err)
	m.conditions = result.Conditions
	m.facts = result.ReportedFacts()
	text, err := os.ReadFile(m.controller.Root + configFile)
	require.NoError(m.t, err)
	return string(text)
}

func (m *machine) requireRank(d time.Duration, want rank) {
	m.t.Helper()
	require.Contains(m.t, m.after(d), fmt.Sprintf("local stratum %d ", want))
}

func TestController_ServesOnlyOnMastersAndOnTheMesh(t *testing.T) {
	require.Equal(t, "server 10.1.0.2 iburst minpoll 4 maxpoll 6\n"+
		"local stratum 13 orphan\nbindaddress 10.1.0.1\nallow 10.1.0.0/16\nport 123\n", newMachine(t, "m1").after(0))

	worker := newMachine(t, "w1")
	config := worker.after(0)
	require.Contains(t, config, "server 10.1.0.1 ")
	require.Contains(t, config, "server 10.1.0.2 ")
	worker.Stratum, worker.Following = 16, true
	require.NotContains(t, worker.after(time.Hour), "local", "a new worker keeps following even a suspect master")
	worker.Stratum = 12
	require.Equal(t, "server 10.1.0.1 iburst minpoll 4 maxpoll 6\nlocal stratum 12 orphan\n", worker.after(0))
}

func TestController_DropsMasterWithWorseClock(t *testing.T) {
	m := newMachine(t, "m1")
	require.Contains(t, m.after(0), "server 10.1.0.2 ")
	m.Stratum, m.Following = 3, true
	require.NotContains(t, m.after(0), "server")
	require.Equal(t, int(confirmed), m.facts.ClockStratum)
}

func TestController_RanksClockAtBoot(t *testing.T) {
	for name, tc := range map[string]struct {
		now, rtc time.Time
		want     rank
	}{
		"working RTC":       {noon.Add(time.Hour), noon.Add(time.Hour), plausible},
		"dead battery":      {noon, noon.Add(-30 * year), suspect},
		"no RTC":            {noon, time.Time{}, suspect},
		"RTC in the future": {noon.Add(year), noon.Add(year), doubtful},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, "m1")
			m.requireRank(confirmDelay, plausible)
			m.boot(tc.now, tc.rtc)
			m.requireRank(0, tc.want)
			m.boot(tc.now, tc.rtc)
			m.requireRank(0, tc.want) // another reboot does not improve it
		})
	}
}

func TestController_DistrustsNewMachineInRunningSite(t *testing.T) {
	m := newMachine(t, "m1")
	m.site.State.FoundingMasters = nil
	m.requireRank(0, suspect)
}

func TestController_ConfirmsClock(t *testing.T) {
	for name, tc := range map[string]struct {
		hasRTC       bool
		stratum      int
		following    bool
		first, later rank
	}{
		"follows an upstream server":   {false, 3, true, confirmed, confirmed},
		"follows a plausible master":   {false, 14, true, confirmed, confirmed},
		"follows a suspect master":     {false, 16, true, suspect, confirmed},
		"made the reference by hand":   {false, 1, false, confirmed, confirmed},
		"alone with a plausible clock": {true, 13, false, plausible, confirmed},
		"alone with a suspect clock":   {false, 15, false, suspect, suspect},
		"chronyd does not respond":     {false, 0, false, suspect, suspect},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, "m1")
			m.gainMajority()
			if !tc.hasRTC {
				m.rtc = time.Time{}
			}
			m.after(0)
			m.Stratum, m.Following = tc.stratum, tc.following
			m.requireRank(0, tc.first)
			m.requireRank(confirmDelay, tc.later)
		})
	}
}

func TestController_DoesNotConfirmClockWhileIsolated(t *testing.T) {
	m := newMachine(t, "m1")
	m.requireRank(0, plausible)
	m.requireRank(time.Hour, plausible)
	m.gainMajority()
	m.requireRank(time.Hour, plausible)
	m.requireRank(confirmDelay, confirmed)
}

func TestController_DistrustsClockThatJumps(t *testing.T) {
	for _, jump := range []time.Duration{time.Minute, -time.Minute} {
		m := newMachine(t, "m1")
		m.after(0)
		m.Stratum, m.Following = 12, true
		m.requireRank(0, confirmed)
		m.restartAgent()
		m.requireRank(time.Hour, confirmed)

		m.Now = m.Now.Add(jump)
		rtc := m.rtc
		m.restartAgent()
		m.requireRank(0, suspect) // although chronyd has not noticed yet
		require.Equal(t, rtc, m.rtc)
		m.Stratum, m.Following = 15, false
		m.requireRank(time.Hour, suspect)
	}
}

func TestController_SavesTimeForNextBoot(t *testing.T) {
	m := newMachine(t, "m1")
	m.gainMajority()
	m.after(0)
	m.rtc = m.rtc.Add(-time.Minute)
	m.requireRank(confirmDelay, confirmed)
	require.Equal(t, m.Now, m.rtc)
	require.Equal(t, m.Now, m.controller.lastKnownTime().UTC())
}

func TestController_RestartsChronyOncePerChange(t *testing.T) {
	m := newMachine(t, "m1")
	m.restartErr = errors.New("no bus")
	_, err := m.controller.Reconcile(t.Context(), m.site)
	require.ErrorIs(t, err, m.restartErr)
	m.restartErr = nil
	m.after(0)
	m.after(time.Minute)
	require.Equal(t, 2, m.restarts)
}

func TestController_LeavesOtherSystemsAlone(t *testing.T) {
	root := t.TempDir()
	require.False(t, (&Controller{Root: root}).Scope().Includes(nil))
	require.True(t, newMachine(t, "m1").controller.Scope().Includes(nil))
	require.NoError(t, os.Remove(root), "the directory is still empty")
}

func TestParseTracking(t *testing.T) {
	for csv, want := range map[string]Reading{
		"0A010001,10.1.0.1,12,1798556967.1,0.000001,Normal\n": {Stratum: 12, Following: true},
		"7F7F0101,,13,1798556967.1,0.000000,Normal\n":         {Stratum: 13},
		"00000000,,0,0.000000000,0.000000,Not synchronised\n": {},
		"506 Cannot talk to daemon\n":                         {},
	} {
		var got Reading
		got.Stratum, got.Following = parseTracking(csv)
		require.Equal(t, want, got, csv)
	}
}
