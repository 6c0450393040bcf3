package ledger

import (
	"encoding/json"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/roles"
)

// This covers the checks that need keys and signatures. Package roles tests the rest.
func TestValidateCommand_ChecksSignaturesAndSeals(t *testing.T) {
	master, _ := newIdentity(t, "master")
	other, _ := newIdentity(t, "other")
	self := master.ID().String()
	record := func(v any) []byte {
		b, err := json.Marshal(v)
		require.NoError(t, err)
		return b
	}
	end, open := roles.Merge{Site: "s", Into: "t"}, roles.DefaultPolicy()
	open.Join = roles.JoinOpen
	view := decisions.NewView(3,
		roles.Entry{
			Key:   roles.KeyGenesis,
			Value: record(roles.Genesis{Site: "s", Founders: []string{self}, Masters: []string{self}}),
			Index: 1,
		},
		roles.Entry{Key: roles.KeyPolicy, Value: record(open), Index: 2},
		roles.Entry{Key: roles.KeyMerge, Value: record(end), Index: 3},
	)
	validate := func(txn decisions.Txn) error {
		_, err := validateCommand(view, master.ID(), decisions.Command{Author: master.ID(), Txn: txn})
		return err
	}
	refused := func(reason, key string, v any) {
		t.Helper()
		err := validate(decisions.Txn{}.Set(key, record(v)))
		require.ErrorIs(t, err, ErrRefused)
		require.ErrorContains(t, err, reason)
	}

	member := func(signer *identity.Identity) roles.MemberRecord {
		r := EnrolmentRequest{Hostname: "box", Hardware: "h"}
		signed, err := signEnrolment(signer, r)
		require.NoError(t, err)
		m := r.memberRecord(nodeID(other.ID()))
		m.Request, m.Admission = record(signed), roles.AdmittedByToken
		return m
	}
	key := roles.MemberKey(nodeID(other.ID()))
	require.NoError(t, validate(decisions.Txn{}.Set(key, record(member(other)))))
	refused("signed by another node", key, member(master))
	forged := member(other)
	forged.StaticRole = roles.Master
	refused("does not match its join request", key, forged)
	refused("not the peer ID", roles.PrefixRole+"n1", roles.RoleRecord{Role: roles.Worker})
	refused("not the peer ID", roles.PrefixRole+peer.ToCid(other.ID()).String(), roles.RoleRecord{Role: roles.Worker})

	sealed, err := secrets.Seal(secrets.Label{}, []byte("token"), []peer.ID{master.ID()})
	require.NoError(t, err)
	require.NoError(t, validate(decisions.Txn{}.Set(roles.SecretKey(roles.SecretServerToken), record(sealed))))
	sealed.Data = []byte("token")
	refused("not an age file", roles.SecretKey(roles.SecretServerToken), sealed)

	end.Signatures = map[roles.NodeID][]byte{nodeID(master.ID()): signMerge(t, master, end)}
	require.NoError(t, validate(decisions.Txn{}.Set(roles.KeyMerge, record(end))))
	end.Signatures = map[roles.NodeID][]byte{nodeID(master.ID()): signMerge(t, other, end)}
	refused("its own signature", roles.KeyMerge, end)
}
