package api

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

func TestPoll_DoesNotRepeatMessageAsItsDurationGrows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second+pollInterval/2)
		defer cancel()
		start := time.Now()
		var printed []string
		err := poll(ctx, func(line string) { printed = append(printed, line) }, func() ([]string, bool, error) {
			message := condition.NodeUnreachable.New("duration", time.Since(start)).String()
			return []string{"box-1m: " + message, "box-2m: " + message}, false, nil
		})
		require.Len(t, printed, 2)
		require.ErrorContains(t, err, "1m30s")
	})
}
