package application

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/bundle/helm"
	"github.com/muster-edge/muster/roles/rollout"
)

// history is a site that receives generated versions, and a model of what it should run.
type history struct {
	*rig

	cluster *fakeHelm
	// want holds the content of each chart that should be installed, and good is the last version without a fault.
	want map[string]string
	good string
}

var chartNamesOfHistory = []string{"db", "operator", "till"}

// rollOut draws a version, and runs until it has a verdict or the next one replaces it.
func (h *history) rollOut(t *rapid.T, version string) {
	app, next, isFaulty := &bundle.Application{}, maps.Clone(h.want), false
	for _, name := range rapid.Permutation(chartNamesOfHistory).Draw(t, "order") {
		faults := []string{"crash", "stateful-crash", "bad-hook", "crash-webhook"}
		changes := slices.Concat([]string{"same", "new", "new", "new", "new", "new", "omit", "omit", "uninstall"}, faults)
		switch change := rapid.SampledFrom(changes).Draw(t, name); {
		case change == "omit":
			continue
		case change == "uninstall":
			app.Uninstall = append(app.Uninstall, "shop/"+name)
			delete(next, name)
			continue
		case change != "same" || next[name] == "":
			next[name], isFaulty = change+"-"+version, isFaulty || slices.Contains(faults, change)
		}
		app.Charts = append(app.Charts, fakeChart(name, next[name]))
	}
	target := h.stage(version, app.Charts...)
	h.applications[target.Digest].Uninstall = app.Uninstall
	h.decide(rollout.BeginTrial{Application: target})

	for _, delay := range rapid.SliceOfN(rapid.IntRange(0, 40), 0, 3).Draw(t, "seconds to a power cut") {
		h.runFor(t, time.Duration(delay)*time.Second)
		h.cluster.isCutShort = rapid.Bool().Draw(t, "the next run of Helm is cut short")
		h.restart()
	}
	if isFaulty && rapid.Bool().Draw(t, "the next version does not wait") {
		return
	}
	for start := time.Now(); h.state().Mode != rollout.ModeInstalled; h.runFor(t, time.Second) {
		require.Less(t, time.Since(start), 5*testDeadline, "%v", h.conditions)
	}
	h.runFor(t, 10*time.Second)
	if h.state().Good.Version == version { // a fault of a version that was replaced may fail a good one too
		require.False(t, isFaulty)
		h.want, h.good = next, version
	} else {
		require.True(t, isFaulty || h.cluster.hasMetWebhook, "%v", h.state().Reason)
	}
	h.check(t)
}

func (h *history) runFor(t *rapid.T, duration time.Duration) {
	for end := time.Now().Add(duration); time.Now().Before(end); time.Sleep(time.Second) {
		if err := h.step(context.Background()); err != nil {
			require.ErrorIs(t, err, errPowerCut)
			h.restart()
		}
	}
}

func (h *history) check(t *rapid.T) {
	require.Equal(t, h.good, h.state().Good.Version)
	require.Zero(t, h.state().RollbackProblem)
	require.Equal(t, h.want, h.cluster.running)
	for name, content := range h.want {
		require.True(t, h.cluster.releases[helm.ID{Namespace: "shop", Name: name}].Complete, name)
		hasImages := func(a rollout.Application) bool {
			return slices.Contains(h.applications[a.Digest].Charts, fakeChart(name, content))
		}
		require.True(t, slices.ContainsFunc(h.Snapshot().RolloutState.KeptApplications(), hasImages), name)
	}
}

// Volumes are the driver's concern: see TestLongHelm_EndsOnTheLastGoodVersionWithEveryClaim.
func TestController_EndsOnTheLastGoodVersion(outer *testing.T) {
	rapid.Check(outer, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			cluster := newFakeHelm()
			h := &history{rig: newRig(outer, cluster), cluster: cluster, want: map[string]string{"db": "0"}, good: "v0"}
			h.soak = 5 * time.Second
			h.begin("v0", fakeChart("db", "0"))
			h.runFor(t, 30*time.Second)
			for n := range rapid.IntRange(1, 6).Draw(t, "versions") {
				h.rollOut(t, fmt.Sprint("v", n+1))
			}
		})
	})
}
