package voter

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/witness"
)

// Another number is another voter, which must not get this one's votes.
func TestWitness_AnswersOnlyForItsTiebreaker(t *testing.T) {
	var w Witness
	_, err := w.query(t.Context(), 1, witness.Request{})
	require.Error(t, err)
	w.Set(2, func(context.Context, witness.Request) (witness.Response, error) { return witness.Response{}, nil })
	_, err = w.query(t.Context(), 1, witness.Request{})
	require.Error(t, err)
	_, err = w.query(t.Context(), 2, witness.Request{})
	require.NoError(t, err)
}
