package bundle_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/bundle"
)

// A node validates a bundle's values in the same way, and must not crash.
func TestValidateChart_RejectsComplexKeyBesideMergeKey(t *testing.T) {
	c := bundle.Chart{Name: "till", Namespace: "shop", Values: "{<<: {}, {a: b}: c}"}
	require.ErrorIs(t, bundle.ValidateChart(c), bundle.ErrInvalid)
	c.Values = "{<<: {a: b}, a: c}"
	require.NoError(t, bundle.ValidateChart(c))
}
