package rollout

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api/condition"
)

// applicationModel checks the application's guarantees in a simulation with random events.
type applicationModel struct {
	*stateMachine
	bundles []Image
	passed  map[string]bool
	// reachable holds the applications that a rollback may return to.
	reachable map[string]bool
	verdicts  []Decision // for earlier attempts, from coordinators that froze
}

func (h *applicationModel) check(t *rapid.T, d Decision) {
	before, after := h.State.DesiredApplication(), Apply(h.State, d).DesiredApplication()
	switch d := d.(type) {
	case BeginTrial:
		require.False(t, h.State.IsHalted() || h.State.Undo)
		require.NotContains(t, h.State.Holds, "", "the rollout is paused")
		for _, node := range h.nodes {
			_, held := h.State.Holds[node.ID]
			isOverdue := !node.Master && h.timeInStep(node.Machine) >= requestedRestartTimeout
			require.False(t, node.gone && !held && !isOverdue, "%s is restarting", node.ID)
			require.True(t, !node.Master || !node.Alive || slices.Contains(node.Applications, d.Application.Digest))
		}
		if d.Application.NoRollback {
			clear(h.reachable)
		}
	case PassApplication:
		if d.Desired.Attempt == before.Attempt && before.Mode == ModeTrial {
			h.passed[before.Digest], h.reachable[before.Digest] = true, true
		}
	}
	switch after.Mode {
	case ModeInstalled:
		require.True(t, h.passed[after.Digest], "%s has not passed its trial", after.Version)
	case ModeRollback:
		require.True(t, h.reachable[after.Digest], "cannot roll back to %s", after.Version)
	}
	if !after.IsZero() && after.Digest != before.Digest {
		require.Greater(t, after.Attempt, before.Attempt)
		isKept := func(a Application) bool { return a.Digest == after.Digest }
		require.True(t, slices.ContainsFunc(h.State.KeptApplications(), isKept), "the nodes have deleted %s", after.Version)
	}
}

func (h *applicationModel) start(t *rapid.T) {
	image := rapid.SampledFrom(slices.Concat(h.bundles, h.images[:2], []Image{{}})).Draw(t, "target")
	h.Strategy = Strategy{MaxUnavailable: h.max, UndoOnFailure: rapid.Bool().Draw(t, "undo on failure")}
	h.commit(Start{Target: image, Revision: fmt.Sprint(h.commits)})
}

func (h *applicationModel) replayVerdicts(t *rapid.T) {
	desired := h.State.DesiredApplication()
	for _, verdict := range h.verdicts {
		if attemptOf(verdict) != desired.Attempt {
			require.Equal(t, h.State, Apply(h.State, verdict), "a stale verdict has an effect")
		}
	}
	h.verdicts = append(h.verdicts, PassApplication{Desired: desired}, FailApplication{Desired: desired, Reason: reported("late")})
}

func attemptOf(verdict Decision) uint64 {
	if pass, ok := verdict.(PassApplication); ok {
		return pass.Desired.Attempt
	}
	return verdict.(FailApplication).Desired.Attempt
}

func TestNext_KeepsApplicationGuaranteesUnderRandomFaults(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h := &applicationModel{stateMachine: newStateMachine(t), passed: map[string]bool{}, reachable: map[string]bool{}}
		for i := range 5 {
			os := rapid.SampledFrom([]Image{{}, h.images[0], h.images[1]}).Draw(t, "os")
			bundle := os.withApplication(fmt.Sprint("a", i))
			bundle.Application.NoRollback = i == 4
			h.bundles, h.badApplications[bundle.Version] = append(h.bundles, bundle), rapid.Bool().Draw(t, "crashes")
		}
		h.onCommit = func(d Decision) { h.stateMachine.check(t, d); h.check(t, d) }
		advance := func(minutes int) {
			for range minutes {
				h.tick()
				require.Empty(t, h.again())
			}
		}
		some := func(t *rapid.T) { advance(rapid.IntRange(1, 20).Draw(t, "minutes")) }
		t.Repeat(map[string]func(*rapid.T){
			"time": some, "more time": some, "start": h.start, "start again": h.start, "stale verdict": h.replayVerdicts,
			"lose power": h.losePower, "power on": h.powerOn, "break image": h.breakImage, "reboot": h.requestReboot,
			"pause": h.pause, "resume": h.resume, "undo": func(*rapid.T) { h.commit(Undo{}) },
		})
		for _, node := range h.nodes {
			if node.off {
				h.turnOn(node)
			}
		}
		advance(60)
		last := Image{}.withApplication("last")
		h.commit(Resume{}, Start{Target: last, Revision: "last"})
		advance(60)
		require.Equal(t, last.Application, h.State.Application.Good)
		require.Equal(t, PhaseDone, Status(h.Input).Phase)
	})
}

// rollOut starts a target and runs the simulation for an hour.
func (s *simulation) rollOut(start Start) {
	s.commit(start)
	for range 60 {
		s.tick()
	}
}

func userStart(image Image) Start {
	return Start{Target: image, Origin: "command line", Revision: image.Digest}
}

var (
	oldOS = Image{Digest: "sha256:os1", Version: "os1", K3s: lateK3s(33)}
	newOS = Image{Digest: "sha256:os2", Version: "os2", K3s: lateK3s(33), Source: "oci:registry.example/shop@sha256:1"}
)

func TestCheck_LetsOnlyTheCoordinatorAssessAnApplication(t *testing.T) {
	s := newSimulation(1, 0, oldOS)
	s.rollOut(userStart(Image{}.withApplication("v8")))
	v9 := Image{}.withApplication("v9")
	before := Apply(s.State, userStart(v9), BeginTrial{v9.Application})
	for _, c := range []struct {
		decision Decision
		byMaster bool
	}{
		{PassApplication{Desired: before.DesiredApplication()}, false},
		{FailApplication{Desired: before.DesiredApplication(), Reason: reported("crashed")}, false},
		{BeginTrial{Application{Digest: "sha256:other"}}, false},
		{Undo{}, true},
		{userStart(Image{}.withApplication("v10")), true},
	} {
		after := Apply(before, c.decision)
		require.NoError(t, Check(before, after, Author{ID: "m1", Master: true, Coordinator: true}))
		require.Equal(t, c.byMaster, Check(before, after, Author{ID: "m2", Master: true}) == nil, "%T", c.decision)
		require.Error(t, Check(before, after, Author{ID: "w1"}), "%T", c.decision)
	}
}

func TestFollowedTag_RollsOutNewApplicationWithoutRestart(t *testing.T) {
	const tag = "oci:registry.example/shop:stable"
	s := newSimulation(3, 2, oldOS)
	for i, version := range []string{"v8", "v9"} {
		bundle := oldOS.withApplication(version)
		claims := []map[string]string{{"channel": "stable", "seq": fmt.Sprint(i + 1)}}
		s.commit(ObserveTag{s.EvaluateTag("site", tag, PublishedTag{Image: bundle, Claims: claims})})
		require.True(t, s.IsTagDue())
		s.rollOut(s.start(tag, bundle.Digest, bundle))
		require.Equal(t, bundle.Application, s.State.Application.Good)
		require.False(t, s.IsTagDue())
	}
	require.Zero(t, s.State.Fence, "no lease was granted")
}

func TestInitialBundle_StartsOnceAndCooperatesWithFollowedTag(t *testing.T) {
	const tag = "oci:registry.example/os:stable"
	bundle := oldOS.withApplication("v8")
	observe := func(s *simulation) {
		claims := []map[string]string{{"channel": "stable", "seq": "1"}}
		s.commit(ObserveTag{s.EvaluateTag("site", tag, PublishedTag{Image: newOS, Claims: claims})})
	}
	for _, tagFirst := range []bool{false, true} {
		s := newSimulation(1, 1, oldOS)
		observe(s)
		if tagFirst {
			s.rollOut(s.start(tag, newOS.Digest, newOS))
		}
		require.True(t, s.IsInitialBundleDue())
		start := s.StartInitialBundle(bundle)
		s.commit(start)
		require.False(t, s.IsTagDue())
		s.rollOut(start)
		require.False(t, s.IsInitialBundleDue())
		require.Equal(t, !tagFirst, s.IsTagDue())
		s.rollOut(s.start(tag, newOS.Digest, newOS))
		require.Equal(t, bundle.Application, s.State.DesiredApplication().Application)
		require.Equal(t, newOS.Digest, s.node("m1").Running.Digest)
		require.False(t, s.State.WasChosenByUser())
	}
	s := newSimulation(1, 0, oldOS)
	s.ReleaseSerial = 2
	require.False(t, s.IsInitialBundleDue(), "a user has set a release, and removed it")
}

func TestUndoBlocker_RefusesWithoutEarlierApplication(t *testing.T) {
	s := newSimulation(1, 0, oldOS)
	irreversible := Image{}.withApplication("v10")
	irreversible.Application.NoRollback = true
	for _, c := range []struct {
		image   Image
		refused bool
	}{
		{Image{}.withApplication("v8"), true},
		{Image{}.withApplication("v9"), false},
		{irreversible, true},
		{newOS, false},
	} {
		s.rollOut(userStart(c.image))
		require.Equal(t, c.refused, !s.State.UndoBlocker().IsZero(), c.image.Version)
	}
}

func TestStatus_HaltsWhenRollbackFails(t *testing.T) {
	s := newSimulation(1, 0, oldOS)
	s.rollOut(userStart(Image{}.withApplication("v8")))
	s.badApplications["v8"], s.badApplications["v9"] = true, true
	s.rollOut(userStart(Image{}.withApplication("v9")))
	report := Status(s.Input)
	require.Equal(t, PhaseHalted, report.Phase)
	require.True(t, report.Conditions.Has(condition.ApplicationRollbackFailed))
	require.Equal(t, ModeInstalled, s.State.Application.Mode, "the rollback has ended")
	require.Equal(t, "v8", s.State.DesiredApplication().Version)

	s.badApplications["v8"] = false
	s.coordinate(time.Minute)
	require.True(t, Status(s.Input).Conditions.Has(condition.ApplicationRolledBack))
}

func TestTrial_DoesNotWaitForeverForRebootingWorker(t *testing.T) {
	bundle := Image{}.withApplication("v9")
	for id, begins := range map[string]bool{"w1": true, "m2": false} {
		s := testSite(withLease(id, Lease{Fence: 3, Subject: Reboot(""), Started: true}), withMachine(id, dead))
		s.State.Target = bundle
		for _, m := range s.Machines {
			m.Applications = []string{bundle.Application.Digest}
		}
		require.NotContains(t, Next(s), BeginTrial{bundle.Application})
		inStepFor(id, requestedRestartTimeout)(&s)
		require.Equal(t, begins, Apply(s.State, Next(s)...).Application.Mode == ModeTrial, id)
	}
}
