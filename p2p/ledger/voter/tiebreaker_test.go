package voter

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/witness"
)

func TestTiebreakers_KeepServingPreviousTiebreaker(t *testing.T) {
	var b Tiebreakers
	ask := func(context.Context, witness.Request) (witness.Response, error) { return witness.Response{}, nil }
	b.Set(1, ask)
	b.Set(0, nil)
	require.Empty(t, b.desiredID())
	b.Set(2, ask)
	require.Equal(t, tiebreakerID(2), b.desiredID())
	_, err := b.query(t.Context(), 1, witness.Request{})
	require.NoError(t, err)
	_, err = b.query(t.Context(), 3, witness.Request{})
	require.Error(t, err)
}
