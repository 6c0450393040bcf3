package rollout

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

func TestMachineProgress_DistinguishesRollbackFromPendingReboot(t *testing.T) {
	image := Image{Digest: "v2", Version: "v2"}
	fallback := condition.BootAttemptsExhausted.New("slot", "active")
	for name, tt := range map[string]struct {
		staged   string
		rollback condition.Condition
		want     condition.Code
	}{
		"before the reboot":         {staged: "v2", want: condition.UpgradeAboutToReboot},
		"after the rollback":        {rollback: fallback, want: condition.UpgradeRolledBack},
		"after an earlier rollback": {staged: "v2", rollback: fallback, want: condition.UpgradeAboutToReboot},
	} {
		t.Run(name, func(t *testing.T) {
			in := Input{
				State: Apply(State{}, Start{Target: image}, grantUpgrade("w1", image),
					BeginRestart{ID: "w1", Fence: 1}),
				Machines: []*Machine{{
					ID: "w1", Alive: true, HealthyFor: time.Second, Running: Image{Digest: "v1"},
					Staged: tt.staged, RollbackReason: tt.rollback,
				}},
			}
			require.Equal(t, tt.want.New().List(), MachineProgress(in, "w1").Conditions)
		})
	}
}
