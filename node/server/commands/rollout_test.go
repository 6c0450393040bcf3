package commands

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

func TestATargetThatNobodyWouldFollowIsRefused(t *testing.T) {
	now := rollout.Site{Machines: []*rollout.Machine{{ID: "1", Name: "box", Labels: map[string]string{"role": "master"}}}}
	for said, target := range map[string]rollout.Target{
		"":                               {Only: rollout.Selector{"role": "master"}},
		"no machine has [role:worker]":   {Only: rollout.Selector{"role": "worker"}},
		"no machine has [color:red]":     {First: rollout.Selector{"color": "red"}},
		"no machine can be well for -1s": {Soak: -time.Second},
	} {
		_, err := decisionOf(now, api.RolloutRequest{Do: api.RolloutStart, Target: &target})
		if said == "" {
			require.NoError(t, err)
			continue
		}
		require.ErrorContains(t, err, said)
	}
}

func TestAnImageIsFetchedForWhoMayChooseIt(t *testing.T) {
	view := sitetest.Site(t)
	state, err := roles.ReadState(view)
	require.NoError(t, err)
	var fetched []string
	o := &Commands{
		Now: func() (*site.Snapshot, error) {
			return &site.Snapshot{Self: sitetest.A, View: view, State: state}, nil
		},
		Fetch: func(_ context.Context, source string, _ int64) (rollout.Image, error) {
			fetched = append(fetched, source)
			return rollout.Image{}, errors.New("the registry does not answer")
		},
	}
	asked := api.RolloutRequest{Do: api.RolloutStart, Target: &rollout.Target{Image: rollout.Image{Source: "oci:box:v8"}}}
	as := func(right roles.Right) context.Context {
		return api.WithCaller(t.Context(), &api.Caller{Me: api.Me{Name: "anna", Role: right}})
	}
	_, err = o.ChangeRollout(as(roles.RightOperator), asked)
	require.ErrorIs(t, err, api.ErrRefused)
	require.Empty(t, fetched)
	other := asked
	other.Do = api.RolloutResume
	_, err = o.ChangeRollout(as(roles.RightOperator), other)
	require.ErrorContains(t, err, "nothing is paused there")
	require.Empty(t, fetched, "who may not start a rollout has nothing fetched by another name")
	_, err = o.ChangeRollout(as(roles.RightAdmin), asked)
	require.EqualError(t, err, "oci:box:v8: the registry does not answer")
	require.Len(t, fetched, 1)

	// An admin who is taken out while the image comes, and whose connection nobody has seen end.
	const laptop roles.NodeID = "laptop"
	without := view
	view = decisions.NewView(9, append(view.List(""), sitetest.Record(t, roles.OperatorKey(laptop), 9,
		roles.Operator{Name: "anna", Right: roles.RightAdmin}))...)
	o.Fetch = func(context.Context, string, int64) (rollout.Image, error) {
		view = without
		return rollout.Image{Digest: "sha256:1"}, nil
	}
	anna := &api.Caller{Me: api.Me{Name: "anna", Role: roles.RightAdmin}, Key: laptop}
	_, err = o.ChangeRollout(api.WithCaller(t.Context(), anna), asked)
	require.ErrorIs(t, err, api.ErrRefused)
	require.ErrorContains(t, err, "anna is no operator any more")
}

// busyLedger has the coordinator write the rollout's record just before each of so many proposals.
type busyLedger struct {
	Ledger
	made   *sitetest.Ledger
	faster int
}

func (b *busyLedger) Sync(context.Context) error { return nil }

func (b *busyLedger) Propose(ctx context.Context, txn decisions.Txn) (uint64, error) {
	if b.faster > 0 {
		b.faster--
		record, _, err := roles.Read[rollout.State](b.made.View(), roles.KeyRollout)
		if err != nil {
			return 0, err
		}
		record.Value.Staged = true
		if _, err := site.Commit(ctx, b.made, roles.KeyRollout, record, decisions.Txn{}); err != nil {
			return 0, err
		}
	}
	return b.made.Propose(ctx, txn)
}

func TestARolloutIsPausedThoughTheCoordinatorDecidesAtTheSameMoment(t *testing.T) {
	for faster, want := range map[int]error{1: nil, rolloutTries - 1: nil, rolloutTries: ledger.ErrConflict} {
		made := sitetest.NewLedger("", sitetest.Site(t))
		o := &Commands{
			Ledger: &busyLedger{made: made, faster: faster}, Event: func(string, string, string) {},
			Now: func() (*site.Snapshot, error) {
				view := made.View()
				state, err := roles.ReadState(view)
				require.NoError(t, err)
				record, _, err := roles.Read[rollout.State](view, roles.KeyRollout)
				return &site.Snapshot{Self: sitetest.A, View: view, State: state, Target: record.Value}, err
			},
		}
		_, err := o.ChangeRollout(t.Context(), api.RolloutRequest{Do: api.RolloutPause})
		require.ErrorIs(t, err, want)
		now, err := o.Now()
		require.NoError(t, err)
		require.True(t, now.Target.Staged, "the coordinator's decision stays")
		require.Equal(t, want == nil, len(now.Target.Holds) == 1, "paused")
	}
}
