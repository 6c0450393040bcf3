package commands

import (
	"slices"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/k3s/snapshot"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// running is a K3s of some version.
type running struct{ k3s.Distro }

func (running) State() k3s.State { return k3s.State{Version: "v1.36.3+k3s1", Serving: true} }

func TestARestoreIsRefusedWhereItWouldNotWork(t *testing.T) {
	names := map[string]string{sitetest.A: "kiosk-1", sitetest.B: "kiosk-2"}
	o := &Commands{Name: func(id peer.ID) string { return names[id.String()] }, Distro: running{}}
	one := snapshot.Snapshot{Kind: snapshot.Etcd, Name: "20261221-031500", K3s: "v1.36.3+k3s1", Taken: time.Unix(1e9, 0)}
	now := &site.Snapshot{
		Self: sitetest.A, View: decisions.NewView(1),
		State: roles.State{
			Members: []roles.Member{{ID: sitetest.A}, {ID: sitetest.B}, {ID: "w"}},
			Roles: map[roles.NodeID]roles.Role{
				sitetest.A: roles.MasterInit, sitetest.B: roles.MasterHA, "w": roles.Worker,
			},
		},
	}
	require.NoError(t, o.mayRestore(now, one))
	require.Contains(t, o.restoreEffects(now, one)[2], "(kiosk-2)")
	require.Len(t, o.restoreEffects(now, one), 4)

	newer := one
	newer.K3s = "v1.37.0+k3s1"
	require.ErrorContains(t, o.mayRestore(now, newer), "may not read it")
	damaged := one
	damaged.Damaged = true
	require.ErrorContains(t, o.mayRestore(now, damaged), "cannot start with it")
	now.State.Restore = &roles.Restore{N: 1, On: sitetest.B, Snapshot: "other", Step: roles.RestoreBegun}
	require.ErrorContains(t, o.mayRestore(now, one), "kiosk-2 already")
	worker := *now
	worker.Self = "w"
	require.NoError(t, o.mayRestore(&worker, one), "the master was lost meanwhile, and can neither end that nor call it off")
	now.State.Restore.Step = roles.RestoreDone
	now.State.Replacement = &roles.Replacement{Old: sitetest.A}
	require.ErrorContains(t, o.mayRestore(now, one), "another one")
}

func TestNobodyFillsTheDiskOfAMasterWithSnapshots(t *testing.T) {
	asked := snapshot.Snapshot{Reason: askedHere, Keep: true}
	all := append(slices.Repeat([]snapshot.Snapshot{asked}, maxAsked-1), snapshot.Snapshot{Reason: "before a restore", Keep: true})
	require.NoError(t, roomForAsked(all))
	require.ErrorIs(t, roomForAsked(append(all, asked)), api.ErrRefused)
}
