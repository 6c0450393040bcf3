package rollout

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// shop is a simulation that users change only through its document. It checks the planner against its own record of the
// revisions, their previews and the clock.
type shop struct {
	*stateMachine

	releases map[string]Image // by reference
	named    map[Pair]bool
	preview  []Interruption
	// isHurried means that the last revision had --now, and no pause came after it.
	isHurried bool
	hasSold   bool
	// opensAt is the hour at which a window of three hours opens, or -1.
	opensAt int
}

func newShop(t *rapid.T) *shop {
	h := &shop{stateMachine: new(stateMachine), releases: map[string]Image{}, named: map[Pair]bool{}, opensAt: -1}
	systems := []Image{{Digest: "os1", Version: "os1"}, {Digest: "os2", Version: "os2"}, {}}
	h.simulation = newSimulation(rapid.SampledFrom([]int{1, 3}).Draw(t, "masters"), rapid.IntRange(0, 1).Draw(t, "workers"), systems[0])
	for _, version := range shopVersions {
		h.releases[version] = rapid.SampledFrom(systems).Draw(t, "OS").withApplication(version)
	}
	h.badApplications["v3"] = true
	h.Strategy.UndoOnFailure = rapid.Bool().Draw(t, "undo on failure")
	h.onCommit = func(d Decision) { h.checkDecision(t, d) }
	h.revise("v1", "a", "", false)
	if rapid.IntRange(0, 4).Draw(t, "age") < 4 {
		h.run(t, 60)
		require.True(t, h.hasSold)
	}
	h.opensAt = 2
	h.revise("v1", "a", "", false)
	return h
}

var shopVersions = []string{"v1", "v2", "v3", "v4"}

// revise commits a revision, for which each node restarts scope.
func (h *shop) revise(release, values, scope string, now bool) {
	if release != h.Release {
		h.Release, h.ReleaseIsBundle = release, true
		h.ReleaseSerial++
	}
	h.Values, h.isHurried, h.Window = values, now, Window{}
	if h.opensAt >= 0 {
		h.Window = Window{Start: time.Duration(h.opensAt) * time.Hour, Length: 3 * time.Hour}
	}
	h.commits++
	h.Configuration, h.ConfigurationPending = fmt.Sprint(h.commits), true
	for _, node := range h.nodes {
		node.Configuration.RestartScope, node.appliesLive = scope, scope == ""
		node.Request = RestartRequest{Subject: Configuration(h.Configuration)}
	}
	h.commit(SetUrgent{now})
	h.named[Pair{h.releases[release].Application.Digest, values}] = true
	if h.preview = h.Preview(Image{}); h.registry {
		h.preview = h.Preview(h.releases[release])
	}
}

func (h *shop) apply(t *rapid.T) {
	h.opensAt = rapid.SampledFrom([]int{h.opensAt, h.opensAt, h.Now.Hour(), 2, 22, -1}).Draw(t, "window")
	h.revise(
		rapid.SampledFrom(shopVersions).Draw(t, "release"), rapid.SampledFrom([]string{"a", "b", "c", "bad"}).Draw(t, "values"),
		rapid.SampledFrom([]string{"", "", "agent", "pods", "k3s", "machine"}).Draw(t, "scope"), rapid.IntRange(0, 3).Draw(t, "now") == 3)
}

// undo adds no pair to those that are named, because an operator may run it.
func (h *shop) undo(t *rapid.T) {
	switch {
	case !h.hasSold:
		t.Skip("no previous release")
	case h.IsReleaseDue() && h.IsTargetDone():
	case h.State.Withdrawn || !h.State.UndoBlocker().IsZero():
		t.Skip("refused")
	default:
		h.commit(Withdraw{})
	}
	release, values := h.RemainingRelease()
	h.releases[""] = h.releases[h.State.Application.Version()] // without a release, the application stays
	require.Contains(t, h.named, Pair{h.releases[release.Version].Application.Digest, values})
	h.Release, h.Values = release.Version, values
	h.ReleaseSerial++
	h.commit(h.KeepTarget())
	h.preview = append(h.preview, h.Preview(Image{})...)
}

// run also stands in for the controller that resolves the release, and for the verdict on the values "bad".
func (h *shop) run(t *rapid.T, minutes int) {
	for range minutes {
		h.tick()
		if !h.hasQuorum() {
			continue
		}
		h.ConfigurationPending = h.ConfigurationPending && slices.ContainsFunc(h.Machines, h.hasYetToTry)
		if h.registry && h.IsReleaseDue() && !h.ConfigurationPending {
			h.commit(h.StartRelease(h.releases[h.Release]))
		}
		desired := h.State.DesiredApplication()
		if !desired.IsZero() && !h.named[desired.Pair()] {
			t.Fatalf("no revision named %+v", desired)
		}
		if desired.Values == "bad" {
			h.commit(FailApplication{desired, reported("the key is wrong"), h.Strategy.UndoOnFailure})
		}
	}
}

func (h *shop) checkDecision(t *rapid.T, d Decision) {
	switch d := d.(type) {
	case PassApplication:
		h.hasSold = true
	case BeginTrial:
		require.Equal(t, Pair{h.releases[h.Release].Application.Digest, h.Values}, d.Application.Pair())
		if isRepair := d.Application.Pair() == h.State.Application.Good.Pair(); !isRepair {
			h.checkStart(t, Interruption{Kind: InterruptionApplication, Version: d.Application.Version})
		}
	case GrantLease:
		switch scope := h.node(d.ID).Configuration.RestartScope; {
		case d.Subject.Kind == KindUpgrade && h.State.Undo:
		case d.Subject.Kind == KindUpgrade:
			h.checkStart(t, Interruption{Kind: InterruptionUpgrade, Node: d.ID, Version: d.Image.Version})
		case scope == "pods":
			h.checkStart(t, Interruption{Kind: InterruptionManifests, Node: d.ID})
		case scope == "k3s":
			h.checkStart(t, Interruption{Kind: InterruptionK3s, Node: d.ID})
		case scope == "machine":
			h.checkStart(t, Interruption{Kind: InterruptionReboot, Node: d.ID})
		}
	}
}

func (h *shop) checkStart(t *rapid.T, got Interruption) {
	isOfRelease := got.Kind == InterruptionUpgrade || got.Kind == InterruptionApplication
	require.True(t, slices.ContainsFunc(h.preview, func(i Interruption) bool {
		isSame := i.Kind == got.Kind && i.Node == got.Node && i.Version == got.Version
		return isSame || (i.Kind == InterruptionRelease && isOfRelease)
	}), "%+v is not in the preview %+v", got, h.preview)
	if h.isHurried {
		return
	}
	require.NotContains(t, h.State.Holds, "", "%+v begins during a pause", got)
	isOpen := h.opensAt < 0 || (h.Now.Hour()-h.opensAt+24)%24 < 3
	isRevert := isOfRelease && h.State.Application.Previous.Pair() == Pair{h.releases[h.Release].Application.Digest, h.Values}
	require.True(t, isOpen || isRevert || !h.hasSold, "%+v begins at %s", got, h.Now)
}

func TestNext_AppliesOnlyNamedPairsAndInterruptsOnlyAsPreviewed(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h := newShop(t)
		wait := func(t *rapid.T) { h.run(t, rapid.IntRange(1, 30).Draw(t, "minutes")) }
		t.Repeat(map[string]func(*rapid.T){
			"apply": h.apply, "apply again": h.apply, "undo": h.undo, "time": wait, "more time": wait,
			"an hour": func(t *rapid.T) { h.run(t, 60) },
			"clock jump": func(t *rapid.T) {
				h.Now = h.Now.Add(time.Duration(rapid.IntRange(-3, 23).Draw(t, "hours")) * time.Hour)
			},
			"registry":   func(t *rapid.T) { h.registry = rapid.IntRange(0, 2).Draw(t, "outage") < 2 },
			"lose power": h.losePower, "power on": h.powerOn, "cut off": h.partition, "rejoin": h.rejoin,
			"recover": func(*rapid.T) { h.repair() },
			"pause": func(*rapid.T) {
				h.isHurried = false
				h.commit(Hold{HoldInfo: HoldInfo{Reason: byUser("stocktaking")}})
			},
			"resume": func(*rapid.T) {
				h.commit(Resume{})
				h.preview = append(h.preview, h.Preview(Image{})...) // it retries what has halted
			},
		})

		// With --now, a good revision arrives in full although the window is closed, and the window then applies again.
		h.repair()
		h.run(t, 60)
		h.releases["last"] = Image{Digest: "os3", Version: "os3"}.withApplication("last")
		h.opensAt = (h.Now.Hour() + 12) % 24
		h.revise("last", "z", "machine", true)
		h.run(t, 120)
		require.Equal(t, Pair{h.releases["last"].Application.Digest, "z"}, h.State.Application.Good.Pair(), Status(h.Input))
		require.False(t, h.State.Urgent)
	})
}

func (h *shop) repair() {
	h.registry = true
	for _, node := range h.nodes {
		if node.partitioned = false; node.off {
			h.turnOn(node)
		}
	}
}

func TestWindow_FollowsLocalClockAcrossDaylightSaving(t *testing.T) {
	for zone, days := range map[string][]string{
		"Europe/Berlin": {"2027-03-27", "2027-10-30"}, "America/New_York": {"2027-03-13", "2027-11-06"},
	} {
		for _, hours := range [][2]int{{0, 5}, {22, 6}, {3, 5}} {
			var w Window
			require.NoError(t, w.UnmarshalText(fmt.Appendf(nil, "%02d:00-%02d:00 %s", hours[0], hours[1], zone)))
			for _, day := range days {
				from, err := time.Parse(time.DateOnly, day)
				require.NoError(t, err)
				for at := from.In(w.Zone); at.Sub(from) < 72*time.Hour; at = at.Add(30 * time.Minute) {
					opens, _ := w.next(at)
					require.Equal(t, (at.Hour()-hours[0]+24)%24 < int(w.Length.Hours()), !at.Before(opens), "%s at %s", w, at)
				}
			}
		}
		var w Window
		require.NoError(t, w.UnmarshalText([]byte("Sun 02:30-04:00 "+zone)))
		spring, err := time.Parse(time.DateOnly, days[0])
		require.NoError(t, err)
		opens, closes := w.next(spring)
		require.Equal(t, "03:00-04:00", opens.Format("15:04-")+closes.Format("15:04"), "the clocks skip 02:30")
	}
}
