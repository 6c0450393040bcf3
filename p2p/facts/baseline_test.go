package facts

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/baselinetest"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	author := identitytest.FromSeed(t, 1)
	fact := Fact{ID: author.ID(), Version: 2, Body: []byte("{}")}
	var err error
	fact.Signature, err = author.Sign(factContext, fact.signedBytes())
	require.NoError(t, err)
	one, err := fact.MarshalBinary()
	require.NoError(t, err)
	b.Frozen("protocol /muster/facts/1", one)
	b.Frozen("file "+ownFactFile, one)
	all, err := encodeFacts([]Fact{fact})
	require.NoError(t, err)
	b.Frozen("file "+knownFactsFile, all)
}
