package api

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestWriteStatus_ShowsImageAge(t *testing.T) {
	write := func(t *testing.T, date time.Time) string {
		var out strings.Builder
		require.NoError(t, WriteStatus(&out, Status{Slot: "active", ImageDate: date}))
		return out.String()
	}
	synctest.Test(t, func(t *testing.T) { // starts at midnight on 2000-01-01
		for age, want := range map[time.Duration]string{
			0:                   "0 days (packages of 2000-01-01)",
			47 * time.Hour:      "1 day (packages of 1999-12-30)",
			31 * 24 * time.Hour: "31 days (packages of 1999-12-01)",
			-time.Hour:          "clock is behind (packages of 2000-01-01)",
		} {
			require.Contains(t, write(t, time.Now().UTC().Add(-age)), want)
		}
		require.NotContains(t, write(t, time.Time{}), "image age")
	})
}
