package coordinator

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

func TestEventEmitter_ReportsEachChangeOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := controllertest.NewSingleNodeSite(t)
		agent := &controllertest.Agent{}
		emitter := controller.PerTerm(EventEmitter{Env: agent.Env(nil)})
		newEvents := func() (messages []string) {
			before := len(agent.Events())
			for range 2 { // the second run must add nothing
				_, err := emitter.Reconcile(t.Context(), b.Snapshot())
				require.NoError(t, err)
			}
			for _, e := range agent.Events()[before:] {
				messages = append(messages, e.Kind+": "+e.Message)
			}
			return messages
		}
		run := func(want ...string) {
			t.Helper()
			require.Equal(t, want, newEvents())
		}
		run()

		image := rollout.Image{Digest: "sha256:8", Version: "v8"}
		start := rollout.Start{Target: image, Origin: "test"}
		_, err := b.Snapshot().CommitRollout(t.Context(), b.Ledger, start)
		require.NoError(t, err)
		b.Publish(func(f *site.Facts) { f.Image, f.ImageVersion = "sha256:7", "v7" })
		run("rollout: the rollout of v8 is in progress")

		halt := rollout.Halt{Reason: condition.RevisionOverdue.New().List()}
		_, err = b.Snapshot().CommitRollout(t.Context(), b.Ledger, halt)
		require.NoError(t, err)
		run("site: the rollout of v8 has halted")

		// The next coordinator repeats no event.
		b.Ledger.NoQuorum = true
		run()
		b.Ledger.NoQuorum = false
		run()
	})
}
