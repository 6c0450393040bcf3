package cmdutil

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestDayDuration_AcceptsDays(t *testing.T) {
	for text, want := range map[string]time.Duration{"90d": 90 * 24 * time.Hour, "36h": 36 * time.Hour, "1h30m": 90 * time.Minute} {
		var d DayDuration
		require.NoError(t, d.Set(text))
		require.Equal(t, want, time.Duration(d))
	}
	d := DayDuration(48 * time.Hour)
	require.Equal(t, "2d", d.String())
	for _, text := range []string{"", "d", "-1d", "1.5d", "99999d", "soon"} {
		require.Error(t, d.Set(text), text)
	}
}
