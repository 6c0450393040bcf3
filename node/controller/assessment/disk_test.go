package assessment

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/roles"
)

// fullNode has a custom check that fails.
type fullNode struct {
	Observation
	isCutOff bool
}

func (n fullNode) Observe(context.Context) Observation     { return n.Observation }
func (fullNode) PeerReachability() map[string]bool         { return nil }
func (fullNode) ProbeDNS(context.Context) bool             { return true }
func (n fullNode) ReachesRelay([]string) bool              { return !n.isCutOff }
func (fullNode) CheckRouter(context.Context, string) error { return nil }
func (fullNode) Check(context.Context) error               { return errors.New("the till is down") }

func TestTrials_AreNotFailedByTheDisk(t *testing.T) {
	down := Observation{Member: true, Kubernetes: true, Role: roles.Master, Masters: 1, Connected: true}
	full, evicting := down, down
	full.DiskBlockage = condition.DiskFull.New("error", "no space")
	evicting.Running, evicting.Kubelet, evicting.Serving, evicting.NodeReady = true, true, true, true
	evicting.HasDiskPressure = true
	afterAnHour := func(p policy, o Observation) api.Verdict {
		var a assessor
		a.assess(p, 0, o)
		return a.assess(p, time.Hour, o).verdict
	}
	for name, c := range map[string]struct {
		node          fullNode
		config, image api.Verdict
	}{
		"K3s is down":          {fullNode{down, false}, api.VerdictBad, api.VerdictBad},
		"full":                 {fullNode{full, false}, api.VerdictUndecided, api.VerdictUndecided},
		"evicting":             {fullNode{evicting, false}, api.VerdictGood, api.VerdictUndecided},
		"full and cut off":     {fullNode{full, true}, api.VerdictBad, api.VerdictUndecided},
		"evicting and cut off": {fullNode{evicting, true}, api.VerdictBad, api.VerdictUndecided},
	} {
		a := &ConfigAssessor{Node: c.node, Check: &HealthCheck{Stage: c.node}}
		o := a.observe(t.Context(), trial.Options{Relays: []string{"key"}})
		require.Equal(t, c.config, afterAnHour(configPolicy(time.Minute), o), name)
		require.Equal(t, c.image, afterAnHour(imagePolicy(time.Minute), a.Check.Apply(t.Context(), c.node.Observation)), name)
	}

	node := fullNode{Observation: evicting}
	filled := &ConfigAssessor{Node: node, Check: &HealthCheck{Stage: node}}
	o := filled.observe(t.Context(), trial.Options{Passing: []string{string(api.CheckDisks)}})
	require.Equal(t, api.VerdictUndecided, afterAnHour(configPolicy(time.Minute), o), "it may have filled the disk")

	var a assessor
	a.assess(configPolicy(time.Minute), time.Hour, full)
	require.Equal(t, api.VerdictUndecided, a.assess(configPolicy(time.Minute), time.Hour+time.Second, down).verdict)
}

func TestAssessor_BlamesImageOnlyForKnownDataDisk(t *testing.T) {
	verdict := func(p policy, problem condition.Condition) api.Verdict {
		var a assessor
		a.assess(p, 0, Observation{DataDisk: problem})
		return a.assess(p, time.Hour, Observation{DataDisk: problem}).verdict
	}
	foreign := condition.DataDiskNotEmpty.New("disk", "/dev/sdb")
	require.Equal(t, api.VerdictBad, verdict(imagePolicy(time.Minute), condition.DataDiskMissing.New("path", "/var/data")))
	require.Equal(t, api.VerdictUndecided, verdict(imagePolicy(time.Minute), foreign))
	require.Equal(t, api.VerdictBad, verdict(configPolicy(time.Minute), foreign))
}
