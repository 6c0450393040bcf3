package secrets

import (
	"encoding/json"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
)

var testLabel = Label{Purpose: "master-configuration-a", Site: "ca9ce59b931cd34d"}

func TestSealed_OpensOnlyWithItsLabel(t *testing.T) {
	id := newIdentity(t)
	label, secret := Label{"a b", "c"}, make([]byte, maxSecretSize)
	s, err := Seal(label, secret, []peer.ID{id.ID()})
	require.NoError(t, err)
	for _, other := range []Label{{}, {"a b", ""}, {"a b", "cc"}, {"a", "c"}, {"a", "b c"}} {
		got, err := s.Open(other, id)
		require.ErrorIs(t, err, ErrWrongLabel)
		require.Empty(t, got)
	}
	got, err := s.Open(label, id)
	require.NoError(t, err)
	require.Equal(t, secret, got)
}

func TestSealed_OpensOnlyForRecipients(t *testing.T) {
	a := newIdentity(t)
	b := newIdentity(t)
	c := newIdentity(t)
	s, err := Seal(testLabel, []byte("K10secret"), []peer.ID{b.ID(), a.ID()})
	require.NoError(t, err)
	record, err := s.Encode()
	require.NoError(t, err)
	require.NotContains(t, string(record), "K10secret")
	s, err = ParseSealed(record)
	require.NoError(t, err)
	for _, id := range []peer.ID{a.ID(), b.ID()} {
		require.Contains(t, s.Recipients(), id)
	}
	require.Equal(t, []peer.ID{c.ID()}, s.Missing([]peer.ID{a.ID(), c.ID()}))
	got, err := s.Open(testLabel, a)
	require.NoError(t, err)
	require.Equal(t, "K10secret", string(got))
	_, err = s.Open(testLabel, c)
	require.ErrorIs(t, err, ErrNotRecipient)

	s.Data[len(s.Data)-1]++
	_, err = s.Open(testLabel, b)
	require.Error(t, err)
	require.NotErrorIs(t, err, ErrNotRecipient)

	_, err = Seal(testLabel, nil, nil)
	require.ErrorContains(t, err, "recipients")
	_, err = Seal(testLabel, make([]byte, maxSecretSize+1), []peer.ID{a.ID()})
	require.ErrorContains(t, err, "more than")
	_, err = Seal(testLabel, nil, []peer.ID{a.ID(), a.ID()})
	require.ErrorContains(t, err, "duplicate")
	_, err = Seal(testLabel, nil, []peer.ID{"no key"})
	require.Error(t, err)
}

func TestSealed_LargestSecretsFitOneRecord(t *testing.T) {
	var to []peer.ID
	for range maxRecipients {
		id := newIdentity(t)
		to = append(to, id.ID())
	}
	s, err := Seal(testLabel, make([]byte, maxSecretSize/2), to)
	require.NoError(t, err)
	b, err := s.Encode()
	require.NoError(t, err)
	require.LessOrEqual(t, len(b), decisions.MaxValueSize)
	s, err = Seal(testLabel, make([]byte, maxSecretSize), to[:1])
	require.NoError(t, err)
	b, err = s.Encode()
	require.NoError(t, err)
	require.LessOrEqual(t, len(b), decisions.MaxValueSize)
}

func FuzzParseSealed(f *testing.F) {
	f.Add([]byte(
		`{"to":["12D3KooWJMqvbVPEzaWN7Pfj6tEhQVCdsQykkaSWXGGEohSjRBQU"],"age":"YWdlLWVuY3J5cHRpb24ub3JnL3YxCg=="}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := ParseSealed(b)
		if err != nil {
			return
		}
		again, err := json.Marshal(s)
		require.NoError(t, err)
		_, err = ParseSealed(again)
		require.NoError(t, err)
	})
}

func newIdentity(t testing.TB) *identity.Identity {
	id, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: "env:a"})
	require.NoError(t, err)
	return id
}
