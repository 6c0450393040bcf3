package coordinator

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

func TestEventEmitter_ReportsEachChangeOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := controllertest.NewSingleNodeSite(t)
		other := roles.NodeID(sitetest.B) // never online
		member, err := roles.EncodeRecord(roles.MemberRecord{Member: roles.Member{ID: other, Hostname: "b"}})
		require.NoError(t, err)
		_, err = b.Ledger.Propose(t.Context(), decisions.Txn{}.Set(roles.MemberKey(other), member))
		require.NoError(t, err)
		agent := &controllertest.Agent{
			Names: func(id roles.NodeID) string { return map[bool]string{true: "b", false: "box"}[id == other] },
		}
		emitter := controller.PerTerm(EventEmitter{Env: agent.Env(nil)})
		newEvents := func() (messages []string) {
			before := len(agent.Events())
			for range 2 { // the second run must add nothing
				_, err := emitter.Reconcile(t.Context(), b.Snapshot())
				require.NoError(t, err)
			}
			for _, e := range agent.Events()[before:] {
				require.Equal(t, "site", e.Kind)
				messages = append(messages, e.Message+": "+e.Reason)
			}
			return messages
		}
		run := func(want ...string) {
			t.Helper()
			require.Equal(t, want, newEvents())
		}
		run()
		time.Sleep(offlineEventDelay - time.Second)
		run()
		time.Sleep(time.Second)
		run("b has been unreachable for 5m: ")
		require.Equal(t, []condition.Code{condition.NodeUnreachable}, agent.Events()[0].Conditions.Codes())

		b.Publish(func(f *site.Facts) { f.Phase, f.Condition = api.PhaseBlocked, condition.IdentityConflict.New() })
		run("box is blocked: " + condition.IdentityConflict.New().String())
		require.Equal(t, []condition.Code{condition.PhaseBlocked}, agent.Events()[1].Conditions.Codes())
		b.Publish(func(*site.Facts) {})
		run("box is back online: ")

		image := rollout.Image{Digest: "sha256:8", Version: "v8"}
		start := rollout.Start{Target: image, Origin: "test"}
		_, err = b.Snapshot().CommitRollout(t.Context(), b.Ledger, start)
		require.NoError(t, err)
		b.Publish(func(f *site.Facts) { f.Image, f.ImageVersion = "sha256:7", "v7" })
		msg := newEvents()
		require.Len(t, msg, 1)
		require.Contains(t, msg[0], "the rollout of v8 is in progress")

		// The next coordinator repeats no event.
		b.Ledger.NoQuorum = true
		run()
		b.Ledger.NoQuorum = false
		run()
	})
}
