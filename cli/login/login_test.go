package login

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/client"
)

func TestPoll_SlowsDownEvenIfErrorChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const startup = 10 * time.Minute
		l := Login{Command: &cobra.Command{}, Timeout: time.Hour, started: time.Now()}
		l.Command.SetErr(io.Discard)
		states := []error{errKubernetesStarting, errors.New("waiting for a node")}
		var attempts []time.Duration
		require.NoError(t, l.poll(t.Context(), func(context.Context) error {
			attempts = append(attempts, time.Since(l.started))
			if time.Since(l.started) < startup {
				return states[len(attempts)%len(states)]
			}
			return nil
		}))
		assert.Less(t, len(attempts), 70)
		assert.Equal(t, minPollInterval, attempts[1])
		assert.WithinDuration(t, l.started.Add(startup), time.Now(), maxPollInterval)
	})
}

func TestPoll_EndsAtTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := Login{Command: &cobra.Command{}, Timeout: 10 * time.Minute, started: time.Now()}
		l.Command.SetErr(io.Discard)
		err := l.poll(t.Context(), func(context.Context) error { return errKubernetesStarting })
		require.ErrorIs(t, err, errKubernetesStarting)
		assert.Equal(t, l.Timeout, time.Since(l.started))
	})
}

func TestNotFormedError_PrintsAdminsCommandForUnlistedKey(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	file := []byte(clitest.Run(t, "", "config", "init").Stdout)
	first, err := client.DefaultConfig()
	require.NoError(t, err)
	for cfg, isSecond := range map[client.Config]bool{first: false, {Dir: t.TempDir()}: true} {
		key, err := cfg.Key()
		require.NoError(t, err)
		l := Login{Config: cfg, IsUnlisted: !listsOwnKey(cfg, "site.yaml", file)}
		text := l.notFormedError(client.Contact{HasUnproved: true}).Error()
		assert.Equal(t, isSecond, strings.Contains(text, "`muster user add "+key.ID().String()+" --name "), text)
		assert.NotContains(t, l.notFormedError(client.Contact{}).Error(), "user add", "no machine has responded")
	}
}

func TestAssess_WaitsForHealthCheckOfEveryImage(t *testing.T) {
	var health api.Health
	for _, name := range api.CheckNames {
		health.Checks = append(health.Checks, api.Check{Name: name, State: api.CheckPassing})
	}
	for _, verdict := range []api.Verdict{"", api.VerdictUndecided, api.VerdictBad, api.VerdictGood} {
		nodes := []api.Node{{Ready: true, Verdict: api.VerdictGood}, {Ready: true, Verdict: verdict}}
		assert.Equal(t, verdict == api.VerdictGood, (&Login{Machines: 2}).assess(health, nodes) == nil, verdict)
		assert.NoError(t, (&Login{}).assess(health, nodes), "`muster login` needs only ready nodes")
	}
}
