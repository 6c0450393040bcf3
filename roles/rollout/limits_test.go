package rollout

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/skew"
)

func TestTruncate_LimitsTheEncodedSize(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		text := rapid.OneOf(rapid.String(), rapid.StringMatching(`[<>&"\\a\x00]*`), rapid.Map(rapid.SliceOf(rapid.Byte()),
			func(b []byte) string { return string(b) })).Draw(t, "text")
		limit := rapid.IntRange(0, 40).Draw(t, "limit")
		short := Truncate(text, limit)
		encoded, err := json.Marshal(short)
		require.NoError(t, err)
		require.LessOrEqual(t, len(encoded)-len(`""`), limit)
		require.True(t, strings.HasPrefix(text, short))
		require.Equal(t, text, Truncate(text, 6*len(text)))
	})
}

func TestCause_FitsItsLimitWhateverANodeReports(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		text := rapid.OneOf(rapid.String(), rapid.StringMatching(`[<"a]{0,700}`))
		c := condition.Condition{
			Type: condition.Type(text.Draw(t, "type")),
			Code: condition.Code(text.Draw(t, "code")), Node: "another node", Args: rapid.MapOf(text, text).Draw(t, "args"),
		}
		for _, cause := range (&Machine{ID: "w1"}).cause(c) {
			require.LessOrEqual(t, jsonSize(cause), MaxReasonLength)
			require.Equal(t, "w1", cause.Node)
		}
	})
	long := (&Machine{ID: "w1"}).cause(reported(strings.Repeat("x", 2*MaxReasonLength)))
	require.Greater(t, len(long[0].Args["error"]), MaxReasonLength/2, "a long error is shortened, not dropped")
}

func TestState_FitsOneRecordWhateverWorkersReport(t *testing.T) {
	const recordSize, unknownFields = 64 << 10, 1 << 10
	id := func(n int) string { return fmt.Sprintf("12D3KooW%044d", n) }
	longest := func(n, limit int) string { return Truncate(fmt.Sprint(n)+strings.Repeat("x", limit), limit) }
	digest := "sha256:" + strings.Repeat("a", 64)
	p := &planner{}
	for n := range maxHistory {
		application := Application{
			Digest: digest + fmt.Sprint(n), Version: longest(n, MaxVersionLength), Bundle: digest,
			Source: "oci:registry.example.com/edge/os@" + digest, Platforms: []string{"linux/amd64", "linux/arm64"},
		}
		p.decide(PassApplication{p.State.DesiredApplication(), slices.Repeat([]Application{application}, 2*maxRetained)})
		p.decide(BeginTrial{application})
		p.decide(Start{Origin: "command line", Revision: fmt.Sprint(n), At: time.Now(), Target: Image{
			Application: application, OSVersion: "v1.2.3",
			Digest: digest, Version: "v1.2.3", K3s: skew.Version{Minor: 34}, Source: "oci:registry.example.com/edge/os@" + digest,
			Platforms: map[string]string{"linux/amd64": digest, "linux/arm64": digest},
		}})
	}
	for n := range maxLeases + 5 { // and five masters
		// A rollback takes the lease's image from the node's facts.
		image := Image{Digest: longest(n, MaxDigestLength), Version: longest(n, MaxVersionLength), K3s: skew.Parse("v1.999.999+k3s999")}
		p.decide(grantUpgrade(id(n), image))
		p.decide(BeginRestart{id(n), p.State.Fence})
	}
	for n := range 200 {
		version, hostile := longest(n, MaxVersionLength), reported(strings.Repeat("<", 2*MaxReasonLength))
		m := &Machine{ID: id(n), UpgradeStatus: UpgradeStatus{Model: longest(n, MaxModelLength)}}
		rolledBack := condition.NodeRolledBack.New("node", m.ID, "image", version, "previous", version)
		p.hold(m, HoldInfo{Reason: m.cause(hostile), Until: time.Now()})
		p.halt(m, rolledBack, m.cause(reported(longest(n, MaxReasonLength)))[0], condition.HaltedByRollback.New("node", m.ID))
		p.quarantine(m, Image{Digest: longest(n, MaxDigestLength)}, rolledBack)
		p.decide(RecordFailure{Failure{Reboot(longest(n, MaxDigestLength)), m.ID}})
		p.decide(RecordFailure{Failure{Configuration(longest(n, MaxDigestLength)), m.ID}})
	}
	for range 2 { // the trial, and then the rollback
		p.decide(FailApplication{Desired: p.State.DesiredApplication(), Reason: reported(longest(0, 2*MaxReasonLength))})
	}
	configuration := Trial{Subject: Configuration(longest(0, MaxDigestLength)), Baseline: Members{}, IsLate: true}
	configuration.Online, configuration.LastNode = slices.Repeat([]uint32{1 << 31}, maxTrialNodes), id(0)
	for n := range uint32(MaxWorkloads) {
		configuration.Baseline[1<<31+n] = 99
	}
	p.State.Suspect = Suspect{Key: 1 << 31, Pods: 999, Node: id(0), IsLocal: true, RecoveryTime: time.Hour}
	p.decide(SetTrial{configuration})
	p.decide(FailTrial{p.State.Suspect, bounded(reported(longest(0, 2*MaxReasonLength)), MaxReasonLength)})
	p.decide(SetTrial{configuration})
	text, err := json.Marshal(p.State)
	require.NoError(t, err)
	require.Less(t, len(text), recordSize-unknownFields)
	require.Contains(t, p.State.Holds, "", "the rollout pauses when a hold does not fit")
}

func TestCheck_LimitsTheHoldsOfAllWorkersTogether(t *testing.T) {
	var state State
	hold := func(n int, reason string) error {
		worker := Author{ID: fmt.Sprint("w", n)}
		next := Apply(state, Hold{worker.ID, HoldInfo{Reason: byUser(reason)}})
		err := Check(state, next, worker)
		if err == nil {
			state = next
		}
		return err
	}
	require.Error(t, hold(0, strings.Repeat("<", MaxReasonLength/2)), "JSON has six bytes for each")
	for n := range 100 {
		_ = hold(n, strings.Repeat("x", MaxReasonLength/2)) // most are refused
	}
	require.NotEmpty(t, state.Holds)
	require.LessOrEqual(t, state.holdsSize(), maxWorkerHoldsSize)

	state = Apply(state, Hold{"x", HoldInfo{Reason: byUser(strings.Repeat("x", maxWorkerHoldsSize))}}, grantUpgrade("w", Image{}))
	require.NoError(t, Check(state, Apply(state, BeginRestart{"w", 1}), Author{ID: "w"}), "full holds block nothing else")
}

func TestFailures_WorkerCannotReplaceThatOfAnotherNode(t *testing.T) {
	first := []Failure{{Configuration("c2"), "w1"}, {Reboot("v2"), "w1"}}
	for _, kind := range []Kind{KindConfiguration, KindReboot} {
		for _, tried := range []string{"c2", "v2", "other"} {
			for _, claimsSuccess := range []bool{false, true} {
				s := testSite(withLease("w2", Lease{Fence: 1, Subject: Subject{kind, tried}, Started: true}), withMachine("w2", completed(1)))
				s.Configuration, s.State.Failures = "c2", first
				if claimsSuccess {
					s.machine("w2").Configuration.ID, s.machine("w2").Running.Digest = tried, tried
				}
				require.Subset(t, Apply(s.State, Next(s)...).Failures, first, "%s %s %v", kind, tried, claimsSuccess)
			}
		}
	}

	state := State{Failures: first, Quarantine: []QuarantineEntry{{"v2", "nuc", reported("does not boot"), "w1"}}}
	quarantined := state.Quarantine[0]
	for n := range 100 {
		other := fmt.Sprint("x", n)
		state = Apply(state, RecordFailure{Failure{Reboot(other), other}},
			Quarantine{QuarantineEntry{"v2", "nuc", reported("bad"), other}}, Quarantine{QuarantineEntry{"v2", other, reported("bad"), other}})
	}
	require.Subset(t, state.Failures, first)
	require.Contains(t, state.Quarantine, quarantined)
	require.Less(t, len(Apply(state, Start{Revision: "2"}).Quarantine), maxQuarantine, "a new target makes room")
}

func TestFailures_ReserveCapacityForMasters(t *testing.T) {
	p := &planner{}
	report := func(m *Machine) {
		p.recordFailure(m, Failure{Reboot("image of " + m.ID), m.ID})
		p.quarantine(m, Image{Digest: "v2"}, reported("bad"))
	}
	for n := range 100 {
		report(&Machine{ID: fmt.Sprint("x", n), UpgradeStatus: UpgradeStatus{Model: fmt.Sprint(n)}})
	}
	report(&Machine{ID: "w1", UpgradeStatus: UpgradeStatus{Model: "nuc"}, Master: true})
	require.Equal(t, "w1", p.State.Failure(Reboot("image of w1")).Node)
	require.Contains(t, p.State.Quarantine, QuarantineEntry{"v2", "nuc", reported("bad"), "w1"})
}

func TestFailures_WithdrawnFailureDoesNotHideARealOne(t *testing.T) {
	s := testSite(withLease("w2", Lease{Fence: 1, Subject: Configuration("c2"), Started: true}), withMachine("w2", completed(1)))
	s.Configuration, s.State.Failures = "c2", []Failure{{Configuration("c2"), "w1"}}
	s.machine("w1").Configuration.ID = "c2"
	require.Equal(t, []Failure{{Configuration("c2"), "w2"}}, Apply(s.State, Next(s)...).Failures)
}

func TestNext_DeletesWhatARemovedNodeCaused(t *testing.T) {
	caused := func(id string) []Decision {
		return []Decision{
			Hold{id, HoldInfo{Reason: byUser("idle")}},
			RecordFailure{Failure{Reboot("image of " + id), id}},
			Quarantine{QuarantineEntry{"v2", "model of " + id, reported("bad"), id}},
			Halt{Reason: byUser(id + " rolled back"), By: id},
		}
	}
	after := func(decisions ...Decision) State {
		s := testSite()
		s.State = Apply(State{}, decisions...)
		return Apply(s.State, Next(s)...)
	}
	text, err := json.Marshal(after(append(caused("gone"), GrantLease{ID: "gone", Subject: Reboot("")})...))
	require.NoError(t, err)
	require.NotContains(t, string(text), "gone")

	both := after(append(caused("gone"), caused("w1")...)...)
	require.NotEmpty(t, both.HaltReason, "w1 is a second cause")
	require.Len(t, both.Holds, 1)
	require.Len(t, both.Failures, 1)
	require.Len(t, both.Quarantine, 1)
	require.True(t, after(append(caused("gone"), Undo{})...).Undo, "a rollback is not reversed without an operator")
}
