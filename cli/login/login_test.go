package login

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPoll_SlowsDownUntilThereIsProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const startup = 10 * time.Minute
		l := Login{Command: &cobra.Command{}, Timeout: time.Hour, started: time.Now()}
		l.Command.SetContext(t.Context())
		l.Command.SetErr(io.Discard)
		var attempts int
		var progressAt time.Time
		require.NoError(t, l.poll(func(context.Context) error {
			attempts++
			switch {
			case time.Since(l.started) < startup:
				return errKubernetesStarting
			case progressAt.IsZero():
				progressAt = time.Now()
				return errors.New("waiting for a node")
			}
			return nil
		}))
		assert.Less(t, attempts, 70)
		assert.WithinDuration(t, l.started.Add(startup), progressAt, maxPollInterval)
		assert.Equal(t, minPollInterval, time.Since(progressAt))
	})
}

func TestPoll_EndsAtTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := Login{Command: &cobra.Command{}, Timeout: 10 * time.Minute, started: time.Now()}
		l.Command.SetContext(t.Context())
		l.Command.SetErr(io.Discard)
		err := l.poll(func(context.Context) error { return errKubernetesStarting })
		require.ErrorIs(t, err, errKubernetesStarting)
		assert.Equal(t, l.Timeout, time.Since(l.started))
	})
}
