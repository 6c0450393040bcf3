package memory

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestStartLargePutsOffOneCollectionAndNoOther(t *testing.T) {
	percent := func() uint64 {
		sample := []metrics.Sample{{Name: "/gc/gogc:percent"}}
		metrics.Read(sample)
		return sample[0].Value.Uint64()
	}
	defer debug.SetGCPercent(debug.SetGCPercent(100))
	t.Setenv("GOGC", "100")
	StartLarge()
	require.EqualValues(t, 100, percent(), "the environment wins")

	t.Setenv("GOGC", "")
	runtime.GC() // none is under way, or due
	StartLarge()
	require.EqualValues(t, startPercent, percent())
	runtime.GC()
	require.Eventually(t, func() bool { return percent() == 100 }, time.Minute, time.Millisecond)
}
