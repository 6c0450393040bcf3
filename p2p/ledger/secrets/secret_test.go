package secrets

import (
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// fixture is a ledger of one secret.
type fixture struct {
	t     *testing.T
	state *decisions.State
	index uint64
}

func (f *fixture) read() Secret {
	s, err := Read(f.state.View(), roles.SecretAgentToken)
	require.NoError(f.t, err)
	return s
}

func (f *fixture) apply(txn decisions.Txn, err error) decisions.Outcome {
	f.t.Helper()
	require.NoError(f.t, err)
	f.index++
	txn.ID = decisions.NewTxnID()
	cmd, err := decisions.EncodeCommand(decisions.Command{Author: "A", Txn: txn})
	require.NoError(f.t, err)
	return f.state.Apply(f.index, cmd).Outcome
}

// extendToAll seals the secret to all nodes, and returns the number of transactions needed.
func (f *fixture) extendToAll(secret string, to []peer.ID) (parts int) {
	f.t.Helper()
	for ; len(f.read().Missing(to)) > 0; parts++ {
		require.Less(f.t, parts, 10)
		require.Equal(f.t, decisions.Committed, f.apply(f.read().Extend([]byte(secret), to)))
	}
	return parts
}

func TestSecret_SpansSeveralPartsInLargeSite(t *testing.T) {
	const nodes = 2*maxRecipients + 20
	var identities []*identity.Identity
	var all []peer.ID
	for range nodes {
		id := newIdentity(t)
		identities, all = append(identities, id), append(all, id.ID())
	}
	f := &fixture{t: t, state: decisions.NewState()}
	require.Equal(t, decisions.Committed,
		f.apply(decisions.Txn{}.Set(roles.SecretKey(roles.SecretAgentToken+"-of-another"), []byte("{}")), nil))
	require.False(t, f.read().Exists())
	_, err := f.read().Open(identities[0])
	require.ErrorIs(t, err, ErrNotRecipient)

	require.Equal(t, decisions.Committed, f.apply(f.read().Replace(decisions.Txn{}, []byte("old"), all)))
	require.True(t, f.read().Exists())
	require.Equal(t, all[maxRecipients:], f.read().Missing(all))
	require.Equal(t, 2, f.extendToAll("old", all))
	for _, id := range identities {
		secret, err := f.read().Open(id)
		require.NoError(t, err)
		require.Equal(t, "old", string(secret))
	}

	// A node that is omitted from the new parts must not remain in an old one.
	gone := identities[nodes-1]
	rest := all[:nodes-1]
	require.Equal(t, decisions.Committed, f.apply(f.read().Replace(decisions.Txn{}, []byte("new"), rest)))
	_, err = f.read().Open(gone)
	require.ErrorIs(t, err, ErrNotRecipient)
	require.Equal(t, 2, f.extendToAll("new", rest))
	for _, id := range identities[:nodes-1] {
		secret, err := f.read().Open(id)
		require.NoError(t, err)
		require.Equal(t, "new", string(secret))
	}
	_, err = f.read().Open(gone)
	require.ErrorIs(t, err, ErrNotRecipient)

	// Departed recipients free up space, and a stale Extend cannot add a part with the old value.
	require.Len(t, f.read().parts, 3)
	joiner := newIdentity(t)
	require.Equal(t, 1, f.extendToAll("new", append(all[3:nodes-1:nodes-1], joiner.ID())))
	require.Len(t, f.read().parts, 3)
	before := f.read()
	require.Equal(t, decisions.Committed, f.apply(f.read().Replace(decisions.Txn{}, []byte("newest"), rest)))
	require.Equal(t, decisions.Conflict, f.apply(before.Extend([]byte("new"), append(rest, gone.ID()))))

	// A concurrently added part does not survive a Replace either.
	before = f.read()
	require.Equal(t, decisions.Committed, f.apply(before.Extend([]byte("newest"), rest)))
	require.Equal(t, decisions.Conflict, f.apply(before.Replace(decisions.Txn{}, []byte("last"), rest)))
	require.Equal(t, decisions.Committed, f.apply(f.read().Replace(decisions.Txn{}, []byte("last"), rest)))
	require.Len(t, f.read().parts, 1)
}
