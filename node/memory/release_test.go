package memory

import (
	"context"
	"runtime/metrics"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestReleasePeriodically_CollectsOncePerInterval(t *testing.T) {
	collections := func() uint64 {
		sample := []metrics.Sample{{Name: "/gc/cycles/forced:gc-cycles"}}
		metrics.Read(sample)
		return sample[0].Value.Uint64()
	}
	before := collections()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*releaseInterval+releaseInterval/2)
		defer cancel()
		ReleasePeriodically(ctx)
	})
	require.Equal(t, before+2, collections())
}
