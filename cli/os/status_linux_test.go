package os

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/upgrade"
)

func testID(digit string) string { return strings.Repeat(digit, 64) }

func slotOf(version, digit string, good bool) upgrade.SlotState {
	return upgrade.SlotState{Version: version, Digest: "sha256:" + testID(digit), Good: good}
}

func TestWriteState_ShowsSlotsAndHistory(t *testing.T) {
	at := time.Date(2026, 11, 25, 3, 40, 0, 0, time.UTC)
	for name, c := range map[string]struct {
		boot upgrade.Boot
		s    upgrade.State
		want string
	}{
		"fresh": {
			upgrade.Boot{Slot: "active", Image: testID("1")},
			upgrade.State{Slots: map[string]upgrade.SlotState{
				"active": slotOf("v1", "1", true), "passive": slotOf("v1", "1", true),
				"recovery": slotOf("v1", "1", true),
			}},
			`Running v1 (sha256:111111111111) from the active slot. Health check passed.

SLOT      VERSION  DIGEST               GOOD  TRIES  NOTE
active    v1       sha256:111111111111  yes   0      running
passive   v1       sha256:111111111111  yes   0
recovery  v1       sha256:111111111111  yes   0

Last upgrade:  none since installation
`,
		},
		"upgraded, not rebooted yet": {
			upgrade.Boot{Slot: "active", Image: testID("1")},
			upgrade.State{
				Slots: map[string]upgrade.SlotState{
					"active": slotOf("v2", "2", false), "passive": slotOf("v1", "1", true),
					"recovery": slotOf("v0", "0", false),
				},
				LastUpgrade: &upgrade.LastUpgrade{
					Source: "oci:r/box:v2", Slot: "active", From: testID("1"), To: testID("2"), Version: "v2", Started: at,
					Outcome: upgrade.OutcomeStarted,
				},
			},
			`Running v1 (sha256:111111111111) from the active slot (moved to passive by an upgrade). Health check passed.

SLOT      VERSION  DIGEST               GOOD  TRIES  NOTE
active    v2       sha256:222222222222  no    0      boots next
passive   v1       sha256:111111111111  yes   0      running
recovery  v0       sha256:000000000000  -     0

Last upgrade:  2026-11-25 03:40 UTC to v2 (sha256:222222222222) in active, from oci:r/box:v2
               installed; health check pending
`,
		},
		"rolled back": {
			upgrade.Boot{Slot: "passive", Image: testID("1")},
			upgrade.State{
				Slots: map[string]upgrade.SlotState{
					"active":   {Version: "v2", Digest: "sha256:" + testID("2"), Tries: 2},
					"passive":  slotOf("v1", "1", true),
					"recovery": {Problem: "no such file"},
				},
				LastUpgrade: &upgrade.LastUpgrade{
					Source: "oci:r/box:v2", Slot: "active", To: testID("2"), Version: "v2", Started: at,
					Outcome: upgrade.OutcomeFellBack, Reason: condition.AgentUnresponsive.New(),
				},
				Quarantined: []upgrade.QuarantineEntry{
					{ID: testID("2"), Model: "ACME box", Reason: condition.AgentUnresponsive.New(), Since: at},
				},
				FallbackReason: condition.AgentUnresponsive.New(),
				Problems:       []string{"COS_PERSISTENT cannot be mounted"},
			},
			`Running v1 (sha256:111111111111) from the passive slot. Health check passed.

SLOT      VERSION  DIGEST               GOOD  TRIES  NOTE
active    v2       sha256:222222222222  no    2      quarantined
passive   v1       sha256:111111111111  yes   0      running
recovery  -        -                    -     0      no such file

Last upgrade:  2026-11-25 03:40 UTC to v2 (sha256:222222222222) in active, from oci:r/box:v2
               health check failed; rolled back automatically. The agent does not respond.
Rolled back:   The agent does not respond.
Quarantined:   sha256:222222222222 on ACME box since 2026-11-25: The agent does not respond.
` + "               To allow it again, run `muster os unquarantine sha256:222222222222`.\n" + `Problem:       COS_PERSISTENT cannot be mounted
`,
		},
		"health check pending": {
			upgrade.Boot{Slot: "active", Image: testID("2")},
			upgrade.State{Slots: map[string]upgrade.SlotState{
				"active": {Version: "v2", Digest: "sha256:" + testID("2"), Tries: 1}, "passive": slotOf("v1", "1", true),
			}},
			"Running v2 (sha256:222222222222) from the active slot. Health check pending; run `muster why` for details." + `

SLOT     VERSION  DIGEST               GOOD  TRIES  NOTE
active   v2       sha256:222222222222  no    1      running
passive  v1       sha256:111111111111  yes   0

Last upgrade:  none since installation
`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			var out bytes.Buffer
			require.NoError(t, writeState(&out, c.boot, c.s))
			require.Equal(t, c.want, out.String())
		})
	}
}
