package login

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/assert"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/apitest"
)

func TestDescribeVerdict_WaitsBrieflyForANewSite(t *testing.T) {
	const degraded = "The site is degraded. Run `muster --site home why` for the cause."
	for name, c := range map[string]struct {
		healthyAfter time.Duration
		phase        api.Phase
		err          error
		want         string
		wait         time.Duration
	}{
		"healthy":        {want: "The site is healthy."},
		"the CNI starts": {healthyAfter: 10 * time.Second, want: "The site is healthy.", wait: 10 * time.Second},
		"a fault":        {healthyAfter: time.Hour, want: degraded, wait: verdictTimeout},
		"a dead node":    {healthyAfter: time.Hour, phase: api.PhaseUnreachable, want: degraded},
		"no answer": {
			err: api.ErrNoAgent, want: "The site has not reported its health. Run `muster --site home why`.", wait: verdictTimeout,
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := Login{Command: &cobra.Command{}, Site: api.Site{Name: "home"}, Timeout: time.Hour, started: time.Now()}
			l.Command.SetErr(io.Discard)
			got := l.describeVerdict(t.Context(), func(context.Context) (api.Summary, []api.Node, error) {
				health := apitest.Health()
				if time.Since(l.started) < c.healthyAfter {
					health = apitest.Health(apitest.Failing(api.CheckKubernetes))
				}
				return api.Summary{Health: health}, []api.Node{{Phase: c.phase}}, c.err
			})
			assert.Equal(t, c.want, got, name)
			assert.Equal(t, c.wait, time.Since(l.started), name)
		})
	}
}
