package ledger

import (
	"encoding/json"
	"net/netip"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/roles"
)

// forwardEnrolment has a worker forward a request for id, and requires that the coordinator refuses it.
func forwardEnrolment(t *testing.T, id peer.ID, sign func(request []byte) []byte) {
	t.Helper()
	s := newSite(t, 2, 1).found()
	c, worker := s.coordinator(), s.nodes[1]
	r := joinerRequest
	r.Version, r.ID = 1, id.String()
	request, err := json.Marshal(r)
	require.NoError(t, err)
	message, err := json.Marshal(enrolRequest{Version: 1, Signed: signedRequest{request, sign(request)}})
	require.NoError(t, err)

	resp := c.handleEnrol(testContext(t), worker.id(), netip.Addr{}, message)

	recipients := []peer.ID{c.id()}
	if IsMember(c.View(), id) {
		recipients = append(recipients, id)
	}
	_, err = secrets.Seal(secrets.Label{}, []byte("token"), recipients)
	require.NoError(t, err, "secrets can be sealed to all members")
	require.NotEmpty(t, resp.Refused)
	require.Empty(t, c.List(roles.PrefixMember))
}

func TestEnrol_RefusesASmallOrderKey(t *testing.T) {
	id, signature := identitytest.SmallOrder()
	forwardEnrolment(t, id, func([]byte) []byte { return signature })
}

func TestEnrol_RefusesAPaddedID(t *testing.T) {
	key := identitytest.FromSeed(t, 1)
	sign := func(request []byte) []byte {
		signature, err := key.Sign(enrolContext, request)
		require.NoError(t, err)
		return signature
	}
	t.Run("second ID of a key", func(t *testing.T) { forwardEnrolment(t, identitytest.Padded(key.ID(), 1), sign) })
	t.Run("too long to revoke", func(t *testing.T) {
		id := identitytest.Padded(key.ID(), 140)
		require.Len(t, roles.MemberKey(nodeID(id)), decisions.MaxKeySize)
		forwardEnrolment(t, id, sign)
	})
}

func TestValidate_RefusesUserWithInvalidKey(t *testing.T) {
	c := newSite(t, 1, 1).found().coordinator()
	record, err := roles.EncodeRecord(roles.User{Name: "ada", Level: roles.LevelAdmin})
	require.NoError(t, err)
	add := func(id peer.ID) error {
		_, err := c.Propose(testContext(t), decisions.Txn{}.Set(roles.UserKey(nodeID(id)), record))
		return err
	}
	valid := identitytest.PeerID(t, 1)
	smallOrder, _ := identitytest.SmallOrder()
	require.ErrorIs(t, add(smallOrder), ErrRefused)
	require.ErrorIs(t, add(identitytest.Padded(valid, 1)), ErrRefused)
	require.NoError(t, add(valid))
}
