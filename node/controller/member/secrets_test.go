package member

import (
	"crypto/rand"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/crypto"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// A coordinator cannot reseal a secret that it cannot read, so the secrets of a new site are sealed to all its voters.
func TestSecrets_AreSealedToAllPotentialCoordinators(t *testing.T) {
	var ids []peer.ID
	for range 5 {
		key, _, err := crypto.GenerateEd25519Key(rand.Reader)
		require.NoError(t, err)
		id, err := peer.IDFromPrivateKey(key)
		require.NoError(t, err)
		ids = append(ids, id)
	}
	first, second, third, worker, revoked := ids[0], ids[1], ids[2], ids[3], ids[4]
	voters := []peer.ID{first, second, third, revoked}
	member := func(id peer.ID) roles.Member { return roles.Member{ID: site.NodeID(id)} }

	state := roles.State{
		Members: []roles.Member{member(first), member(worker)}, Roles: map[roles.NodeID]roles.Role{},
		FoundingMasters: []roles.NodeID{site.NodeID(first), site.NodeID(second), site.NodeID(third)},
	}
	masters, allNodes, err := recipients(state, voters)
	require.NoError(t, err)
	require.Empty(t, masters, "roles come first")
	require.Empty(t, allNodes)

	state.Roles[roles.NodeID(first.String())] = roles.MasterInit
	state.Roles[roles.NodeID(worker.String())] = roles.Worker
	masters, allNodes, err = recipients(state, voters)
	require.NoError(t, err)
	require.ElementsMatch(t, voters[:3], masters, "the workers do not get the server token, masters to be do")
	require.ElementsMatch(t, ids[:4], allNodes, "the ledger refuses what is sealed to a revoked voter, too")
}

// A site had one master, then two, and the first was lost. The remaining one must be able to create backups and admit
// nodes.
func TestSecrets_SealSnapshotKeyToLaterMasters(t *testing.T) {
	first, second := controllertest.NewIdentity(t), controllertest.NewIdentity(t)
	a, b := site.NodeID(first.ID()), site.NodeID(second.ID())
	l := sitetest.NewLedger(first.ID(), decisions.NewView(1))
	state := roles.State{Members: []roles.Member{{ID: a}, {ID: b}}, Policy: roles.DefaultPolicy()}
	state.Policy.Kubernetes = true
	for _, held := range []map[roles.NodeID]roles.Role{
		{a: roles.MasterInit, b: roles.Worker}, {a: roles.MasterInit, b: roles.MasterHA},
	} {
		state.Roles = held
		_, err := (&Secrets{Env: controllertest.Env(l), Identity: first}).Reconcile(
			t.Context(), &site.Snapshot{Self: a, LeaderSince: time.Unix(1, 0), View: l.View(), State: state})
		require.NoError(t, err)
	}
	key, err := (&Secrets{Env: controllertest.Env(l), Identity: second}).Open(l.View(), roles.SecretSnapshotKey)
	require.NoError(t, err)
	require.NotEmpty(t, key)
}
