package soak

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/soak/judge"
)

func deal(t *testing.T, seed uint64, size int, named string) (turns []string) {
	s, err := newSchedule(options{seed: seed, size: size, named: named})
	require.NoError(t, err)
	for range 100 {
		next := s.next()
		require.LessOrEqual(t, next.kind.minSize, size)
		turns = append(turns, fmt.Sprintln(next.kind.name, next.filter, next.seed, next.patience))
	}
	return turns
}

func TestSchedule_IsReplayedByItsSeed(t *testing.T) {
	require.Equal(t, deal(t, 7, 1, ""), deal(t, 7, 1, ""))
	require.NotEqual(t, deal(t, 7, 1, ""), deal(t, 8, 1, ""))
}

func TestSchedule_RepeatsNamedFaults(t *testing.T) {
	turns := deal(t, 1, 1, "idle,drop-port=53/udp")
	for i, want := range []string{"idle", "drop-port 53/udp", "idle"} {
		require.Contains(t, turns[i], want)
	}
	_, err := newSchedule(options{size: 1, named: "partition"})
	require.Error(t, err)
}

func TestSchedule_HasOSImagesButNoReleasesWithKubectl(t *testing.T) {
	s, err := newSchedule(options{size: 2, usesKubectl: true})
	require.NoError(t, err)
	var names []string
	for range s.deck {
		names = append(names, s.next().kind.name)
	}
	require.Subset(t, names, []string{"os-release", "bad-os-release", "power-cut"})
	require.NotContains(t, names, "release")
}

func TestTurn_ChoosesTheSameTargetAmongOthers(t *testing.T) {
	all := []fault{{target: "n1/a"}, {target: "n1/b"}, {target: "n1/c"}, {target: "n2/a"}}
	var chosen []fault
	for seed := range uint64(50) {
		next := turn{seed: seed, filter: "n1"}
		first, _ := next.choose(all)
		again, _ := next.choose([]fault{all[2], first})
		require.Equal(t, first, again)
		chosen = append(chosen, first)
	}
	require.Equal(t, targets(all[:3]), targets(chosen))
}

func TestCanLift_HoldsAnUnreportedOutage(t *testing.T) {
	start := time.Now()
	late := start.Add(judge.ReportDeadline)
	r := judge.Report{Faults: []judge.Outcome{{Fault: judge.Fault{Injected: start}}}}
	require.False(t, canLift(r, 0, time.Second))
	require.True(t, canLift(r, time.Minute, time.Second), "sales go on")
	r.Outages = []judge.Outage{{}}
	r.Violations = []judge.Violation{{Rule: judge.SilentOutage, At: start.Add(-time.Minute)}}
	require.False(t, canLift(r, time.Minute, time.Second), "the violation is an earlier fault's")
	r.Violations[0].At = late
	require.True(t, canLift(r, time.Minute, time.Second))
	r.Violations = nil
	r.Faults[0].Alert = &judge.Verdict{}
	require.True(t, canLift(r, 0, time.Second))
}
