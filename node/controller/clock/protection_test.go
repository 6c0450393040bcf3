package clock

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
)

func (m *machine) Sources(context.Context) []Source { return m.sources }

func TestProtection_StepsOnlyForAdminOrAuthenticatedSource(t *testing.T) {
	const server, master = "203.0.113.1", "10.1.0.2"
	for name, tc := range map[string]struct {
		source     Source
		moves      time.Duration
		isRejected bool
	}{
		"plain NTP":            {Source{Address: server, Stratum: 1, Offset: year, IsSelected: true}, 0, true},
		"plain NTP, behind":    {Source{Address: server, Offset: -time.Hour, IsSelected: true}, 0, true},
		"not selected":         {Source{Address: server, Offset: year}, 0, false},
		"drift":                {Source{Address: server, Offset: maxDrift, IsSelected: true}, maxSlew, false},
		"left to chronyd":      {Source{Address: server, Offset: maxChange, IsSelected: true}, 0, false},
		"NTS":                  {Source{Address: server, Offset: year, IsAuthenticated: true}, year, false},
		"a misled master":      {Source{Address: master, Stratum: 2, Offset: year, IsSelected: true}, 0, true},
		"an admin's reference": {Source{Address: master, Stratum: 1, Offset: -year, IsSelected: true}, -year, false},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, "m1")
			m.Stratum, m.Following = 3, true
			require.NotContains(t, m.after(0), protectionConfig)
			m.after(0)
			m.sources = []Source{tc.source}
			m.after(queryInterval)
			require.Equal(t, tc.moves, m.Now.Sub(noon)-queryInterval)
			require.Equal(t, tc.isRejected, len(m.conditions) > 0)
			m.restartAgent()
			require.Contains(t, m.after(0), protectionConfig)
		})
	}
	require.Equal(t, condition.Error, condition.TimeServerRejected.Severity(), "only an error raises the alert")
}

func TestProtection_TrustsNoMasterAddressWithoutMesh(t *testing.T) {
	m := newConfirmedMaster(t)
	m.controller.HasMesh = false
	m.sources = []Source{{Address: "10.1.0.1", Stratum: 1, Offset: year, IsSelected: true}}
	m.after(queryInterval)
	require.Equal(t, []condition.Code{condition.TimeServerRejected}, m.conditions.Codes())
}

func TestProtection_EndsWhenAdminSetsClock(t *testing.T) {
	m := newConfirmedMaster(t)
	m.controller.HasMesh = false
	require.Equal(t, protectionConfig, m.after(0))
	m.Now = m.Now.Add(-11 * year)
	require.Empty(t, m.after(0))
	m.Stratum, m.Following = 3, true
	require.Equal(t, protectionConfig, m.after(0))
}

func TestProtection_LetsDeadBatteriesWaitForUplink(t *testing.T) {
	m := newMachine(t, "m1")
	m.gainMajority()
	m.rtc = time.Time{}
	m.after(0)
	m.Stratum, m.Following = 16, true
	m.requireRank(confirmDelay, confirmed)
	m.Stratum = 12
	require.NotContains(t, m.after(time.Hour), protectionConfig)
	m.Stratum = 3
	require.Contains(t, m.after(0), protectionConfig)
	require.True(t, m.facts.ClockProtected)
}

func TestProtection_ExtendsToFollowerWithoutRTC(t *testing.T) {
	lan := controllertest.NewLANSite(t)
	lan.Publish("m2", site.Facts{ClockStratum: int(confirmed), ClockProtected: true})
	m := newMachine(t, "m1")
	m.site = lan.SnapshotOf("m2") // in which m2 is online
	m.site.Self = lan.ID("m1")
	m.rtc = time.Time{}
	m.after(0)
	require.NotContains(t, m.after(0), protectionConfig)
	m.Stratum, m.Following = 12, true
	require.Contains(t, m.after(0), protectionConfig)
}

func TestParseSources_KeepsUsableSources(t *testing.T) {
	const sources = `^,*,192.0.2.1,2,6,17,1,-90.000000000,-90.0,0.01
^,-,192.0.2.11,1,6,377,1,0.500000000,0.5,0.01
#,+,GPS,0,4,377,1,0.000000000,0.0,0.01
^,x,192.0.2.3,2,6,377,1,9.0,9.0,0.01
^,+,192.0.2.4,2,6,0,900,9.0,9.0,0.01
506 Cannot talk to daemon
`
	require.Equal(t, []Source{
		{Address: "192.0.2.1", Stratum: 2, Offset: 90 * time.Second, IsSelected: true},
		{Address: "192.0.2.11", Stratum: 1, Offset: -time.Second / 2, IsAuthenticated: true},
		{Address: "GPS", IsAuthenticated: true},
	}, parseSources(sources, "192.0.2.1,-,0,0\n192.0.2.11,NTS,1,30\n"))
}
