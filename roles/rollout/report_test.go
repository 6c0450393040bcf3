package rollout

import (
	"testing"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
)

func TestMachineProgress_DistinguishesRollbackFromPendingReboot(t *testing.T) {
	image := Image{Digest: "v2", Version: "v2"}
	fallback := condition.BootAttemptsExhausted.New("slot", "active")
	for name, tt := range map[string]struct {
		staged   string
		rollback condition.Condition
		want     condition.Condition
	}{
		"before the reboot":         {staged: "v2", want: condition.TypeRolloutProgressing.Pending("about to reboot")},
		"after the rollback":        {rollback: fallback, want: condition.TypeRolloutProgressing.Pending("has rolled back")},
		"after an earlier rollback": {staged: "v2", rollback: fallback, want: condition.TypeRolloutProgressing.Pending("about to reboot")},
	} {
		t.Run(name, func(t *testing.T) {
			in := Input{
				State: Apply(State{}, Start{Target: image}, grantUpgrade("w1", image),
					BeginRestart{ID: "w1", Fence: 1}),
				Machines: []*Machine{{
					ID: "w1", Alive: true, HealthyFor: time.Second, Running: Image{Digest: "v1"},
					UpgradeStatus: UpgradeStatus{Staged: tt.staged, RollbackReason: tt.rollback},
				}},
			}
			conditiontest.MatchAll(t, tt.want.List(), MachineProgress(in, "w1").Conditions)
		})
	}
}
