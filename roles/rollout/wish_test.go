package rollout

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// wishes is a site of three masters, m1 the coordinator, and two workers, all well.
func wishes(change ...func(*Site)) Site {
	s := Site{Coordinator: "m1", Watch: Watch{}}
	for _, id := range []string{"m1", "m2", "m3", "w1", "w2"} {
		s.Machines = append(s.Machines, &Machine{
			ID: id, Name: strings.ToUpper(id), Master: id[0] == 'm', Alive: true, Well: time.Hour, Runs: Image{Digest: "v1"},
		})
	}
	for _, c := range change {
		c(&s)
	}
	return s
}

func has(id string, l Lease) func(*Site) {
	return func(s *Site) { set(&s.State.Leases, id, l); s.State.Fence = l.Fence }
}

func machine(id string, changes ...func(*Machine)) func(*Site) {
	return func(s *Site) {
		for _, change := range changes {
			change(s.machine(id))
		}
	}
}

// since has the coordinator watch a machine do what it does for so long.
func since(id string, lasts time.Duration) func(*Site) {
	return func(s *Site) { s.Watch[id] = stay{doing: s.doing(s.machine(id)), lasts: lasts} }
}

func asks(m *Machine)              { m.Wish = Wish{Kind: ForRestart} }
func upgraded(m *Machine)          { m.Wish = Wish{Kind: ForRestart, Image: "v2"} }
func forced(m *Machine)            { upgraded(m); m.Wish.Force = true }
func renews(m *Machine)            { m.Wish = Wish{Kind: ForK3s} }
func dead(m *Machine)              { m.Alive = false }
func unwell(m *Machine)            { m.Well = 0 }
func serves(m *Machine)            { m.Well, m.Serves = 0, true }
func leaves(m *Machine)            { m.Leaves = true }
func back(f uint64) func(*Machine) { return func(m *Machine) { m.Back = f } }
func on(v string) func(*Machine)   { return func(m *Machine) { m.Runs.Digest = v } }
func replaced(s *Site)             { s.Busy = "M2 is being replaced" }
func failed(s *Site)               { s.State.Failures = []Failure{{ForRestart, "v2", "w1"}} }

// said is what Next decides, in sentences.
func said(s Site) string {
	var all []string
	for _, d := range Next(s) {
		all = append(all, d.Say(s.Name))
	}
	return strings.Join(all, "; ")
}

func TestAWishIsGrantedToOneWhoCanBeSpared(t *testing.T) {
	granted := has("w1", Lease{Fence: 3, Kind: ForRestart})
	restarts := has("w1", Lease{Fence: 3, Kind: ForRestart, Begun: true})
	intoV2 := has("w1", Lease{Fence: 3, Kind: ForRestart, Begun: true, Image: Image{Digest: "v2"}})
	const notWell = "W1 has restarted and is not well yet: `muster why` there tells more; `muster node remove W1 --yes` lets the others go on"
	const notBack = "W1 restarts and is not back; if it never will be, `muster node remove W1 --yes` lets the others go on"
	const notStayed = "W1 restarted into the same image and did not stay with it: look there why; `muster reboot --force` tries it here"

	for _, c := range []struct {
		name string
		site Site
		want string
		why  string // of w2
	}{
		{"nobody asks", wishes(), "", ""},
		{"one asks", wishes(machine("w2", asks)), "W2 may restart", ""},
		{
			"masters first, the coordinator behind the others",
			wishes(machine("w1", upgraded), machine("m1", upgraded), machine("m3", upgraded)), "M3 may restart", "",
		},
		{
			"the coordinator before workers", wishes(machine("w1", upgraded), machine("m1", upgraded)),
			"M1 may restart", "",
		},
		{"nobody during a replacement", wishes(machine("w2", asks), replaced), "", "M2 is being replaced"},
		{
			"nobody while a master has its turn in the rollout",
			wishes(machine("w2", asks), has("m2", Lease{Fence: 1, Begun: true, Image: Image{Digest: "v1"}})), "",
			"M2 has its turn in the rollout, and nobody else goes meanwhile (`muster rollout status`)",
		},
		{"who is off gets nothing", wishes(machine("w1", asks, dead)), "", ""},

		{"it may go on", wishes(granted, machine("w1", asks), machine("w2", asks)), "", "W1 restarts first"},
		{
			"it is gone before it began", wishes(granted, machine("w1", asks, dead), machine("w2", asks)),
			"W1's turn is over; W2 may restart", "W1 restarts first",
		},
		{
			"it does not begin", wishes(granted, machine("w1", asks), since("w1", beginWithin)),
			"W1's turn is over; W1 may restart", "W1 restarts first",
		},
		{"it has changed its mind", wishes(granted), "W1's turn is over", "W1 restarts first"},
		{
			"its K3s comes first", wishes(granted, machine("w1", renews)),
			"W1's turn is over; K3s on W1 may restart", "W1 restarts first",
		},
		{"something came up", wishes(granted, machine("w1", asks), replaced), "W1's turn is over", "W1 restarts first"},

		{"it restarts", wishes(restarts, machine("w1", dead), machine("w2", asks)), "", notBack},
		{"it is about to", wishes(restarts, machine("w1", asks)), "", "W1 restarts now"},
		{"it is back, and not well", wishes(restarts, machine("w1", unwell), machine("w2", asks)), "", notWell},
		{"it is back from the one before", wishes(restarts, machine("w1", back(2))), "", notWell},
		{"it is back", wishes(restarts, machine("w1", back(3))), "W1's turn is over", notWell},
		{"it is being removed", wishes(restarts, machine("w1", leaves)), "W1's turn is over", notWell},
		{
			"it was removed", wishes(restarts, func(s *Site) { s.Machines = append(s.Machines[:3:3], s.Machines[4:]...) }),
			"w1's turn is over", strings.ReplaceAll(notBack, "W1", "w1"),
		},

		{"it fell back", wishes(intoV2, machine("w1", back(3))), "W1 did not stay with image v2; W1's turn is over", notWell},
		{"then nobody else tries that image", wishes(failed, machine("w2", upgraded)), "", notStayed},
		{"but others restart", wishes(failed, machine("w2", asks)), "W2 may restart", ""},
		{"or who is told to", wishes(failed, machine("w2", forced)), "W2 may restart", ""},
		{"or when it was only late", wishes(failed, machine("w1", on("v2")), machine("w2", upgraded)), "W2 may restart", ""},
		{
			"and when it stays with it, everybody does", wishes(intoV2, failed, machine("w1", on("v2"), back(3))),
			"image v2 may be tried again; W1's turn is over", notWell,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			require.Equal(t, c.want, said(c.site))
			require.Equal(t, c.why, Why(c.site, "w2"))
		})
	}
}

func TestAnIllMasterGetsTheConfigurationThatItMayLack(t *testing.T) {
	wants := func(m *Machine) { m.Wish = Wish{Kind: ForConfiguration, Image: "c2"} }
	s := wishes(machine("m1", serves, wants), machine("m2", serves, wants), machine("m3", wants))
	require.Equal(t, "M2 may take configuration c2", said(s))
	s = wishes(machine("m1", serves, wants), machine("m2", unwell), machine("m3", wants))
	require.Empty(t, said(s), "etcd would lose its majority")
	s = wishes(machine("m1", serves, wants), machine("m2", serves, wants), machine("m3", wants))
	s.machine("m3").Alive = false
	require.Empty(t, said(s), "it would cost the majority")
	s = wishes(machine("m2", unwell), machine("m3", wants))
	require.Equal(t, "M2, another master, is not well", Why(s, "m3"), "it is well itself")
}

func TestWhoMadeNoUseOfItsTurnGoesBehindTheOthers(t *testing.T) {
	s := wishes(machine("m2", asks), machine("w2", asks))
	s.State = Apply(s.State, Next(s)...)
	s.Watch.Pass(s, beginWithin)
	s.Watch.Pass(s, beginWithin)
	require.Equal(t, "M2's turn is over; W2 may restart", said(s))
	s.machine("m2").Wish = Wish{}
	s.Watch.Pass(s, time.Second)
	asks(s.machine("m2"))
	s.State.Leases = nil
	require.Equal(t, "M2 may restart", said(s), "it asks anew")
}

// Masters are the voters of the ledger and the members of etcd.
func TestS22ARestartCostsNoMajority(t *testing.T) {
	for _, trouble := range []func(*Machine){dead, unwell} {
		s := wishes(machine("m1", asks), machine("m2", trouble), machine("m3", asks))
		require.Empty(t, said(s))
		require.Equal(t, "M2, another master, is not well", Why(s, "m1"))
		asks(s.machine("w2"))
		require.Equal(t, "W2 may restart", said(s), "it votes on nothing")
	}
	s := wishes(machine("m1", asks), machine("m3", unwell), has("m1", Lease{Fence: 1, Kind: ForRestart}))
	require.Equal(t, "M1's turn is over", said(s), "it has not begun, so it need not")
}

func TestK3sOnTwoMastersNeverRestartsAtOnce(t *testing.T) {
	begun := has("m2", Lease{Fence: 4, Kind: ForK3s, Begun: true})
	const notWell = "K3s on M2 restarts and is not well yet: `muster why` there tells more"
	for _, c := range []struct {
		name string
		site Site
		want string
		why  string // of m3
	}{
		{
			"all ask at once", wishes(machine("m1", renews), machine("m2", renews), machine("m3", renews)),
			"K3s on M2 may restart", "",
		},
		{
			"one is ill", wishes(machine("m1", unwell), machine("m2", renews), machine("m3", renews)), "",
			"M1, another master, is not well",
		},
		{"during a replacement", wishes(machine("m3", renews), replaced), "", "M2 is being replaced"},
		{"the next one waits", wishes(begun, machine("m2", unwell), machine("m3", renews)), "", notWell},
		{"as machines do", wishes(begun, machine("m2", unwell), machine("w1", asks)), "", notWell},
		{
			"it serves again", wishes(begun, machine("m2", back(4)), machine("m3", renews)),
			"M2's turn is over; K3s on M3 may restart", notWell,
		},
		{
			"it does not come up: workers go on, and no master follows",
			wishes(begun, machine("m2", unwell), machine("m3", renews), machine("w1", asks), since("m2", spareWithin)),
			"M2's turn is over; W1 may restart", notWell,
		},
		{
			"nor when its machine is lost", wishes(begun, machine("m2", dead), machine("m3", renews), since("m2", spareWithin)),
			"M2's turn is over", notWell,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			require.Equal(t, c.want, said(c.site))
			require.Equal(t, c.why, Why(c.site, "m3"))
		})
	}
}

func TestMastersThatServeWithAWrongSettingGetItsCorrection(t *testing.T) {
	s := wishes(machine("m1", serves, renews), machine("m2", serves, renews), machine("m3", serves, renews))
	require.Equal(t, "K3s on M1 may restart", said(s))
	s = wishes(machine("m1", serves, renews), machine("m2", serves), machine("m3", serves, renews))
	require.Empty(t, said(s), "what m2 has may be the new setting")
	s = wishes(machine("m1", serves, renews), machine("m2", serves, renews), machine("m3", unwell, renews))
	require.Equal(t, "K3s on M3 may restart", said(s), "with it down the others have to stay")
	s = wishes(machine("m2", renews), machine("m3", serves, renews))
	require.Equal(t, "K3s on M3 may restart", said(s), "first who is ill: the others may not have the correction yet")
}

func TestAWorkerThatTakesAMastersPlaceWithAWrongSettingGetsItsCorrection(t *testing.T) {
	joins := func(m *Machine) { serves(m); m.Joins = true }
	s := wishes(replaced, machine("m2", joins, renews), machine("m3", renews))
	require.Equal(t, "K3s on M2 may restart", said(s))
	s.State = Apply(s.State, Next(s)...)
	require.Empty(t, said(s), "it keeps its turn")
	require.Empty(t, said(wishes(replaced, machine("m2", joins, asks))), "its machine waits as others do")
	require.Empty(t, said(wishes(replaced, machine("m2", joins, renews), machine("m3", dead))),
		"it would cost the majority")
}

func TestAMachineThatStaysAwayKeepsNoMasterFromNewCertificates(t *testing.T) {
	away := has("w1", Lease{Fence: 3, Kind: ForRestart, Begun: true, Image: Image{Digest: "v2"}})
	late := since("w1", spareWithin)
	s := wishes(away, late, machine("w1", dead), machine("w2", upgraded))
	require.Empty(t, said(s), "for machines somebody has to look at it")
	renews(s.machine("m2"))
	require.Equal(t, "W1 did not stay with image v2; W1's turn is over; K3s on M2 may restart", said(s))

	s = wishes(has("m1", Lease{Fence: 3, Kind: ForRestart, Begun: true}), since("m1", spareWithin), machine("m1", dead),
		machine("m2", renews))
	require.Empty(t, said(s), "with a master away the next restart costs the majority")
}

func TestARolloutWaitsForWhoRestartsByItself(t *testing.T) {
	target := func(s *Site) {
		s.State = Apply(s.State, Start{Target: Target{Image: Image{Digest: "v2", Version: "v2"}}}, Ready{})
		for _, m := range s.Machines {
			m.Staged = "v2"
		}
	}
	s := wishes(target, machine("m2", renews))
	require.Equal(t, "K3s on M2 may restart", said(s))
	s.State = Apply(s.State, Next(s)...)
	require.Equal(t, "K3s on M2 restarts first", LookAt(s, "w1").Reason)
	require.True(t, s.State.IsOfWish(End{"m2"}))
	s.State = Apply(s.State, End{"m2"})
	s.machine("m2").Wish = Wish{}
	require.Equal(t, "W1 may restart into v2", said(s))
	require.False(t, s.State.IsOfWish(Next(s)[0]))
	s = wishes(target, has("w1", Lease{Fence: 1, Kind: ForRestart, Begun: true}), machine("w1", dead))
	require.Equal(t,
		"W1 restarts first, as somebody asked; if it never will be back, `muster node remove W1 --yes` lets the others go on",
		LookAt(s, "w2").Reason)
}
