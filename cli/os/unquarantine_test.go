package os

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
)

// fakeQuarantine holds at most one image.
type fakeQuarantine struct{ id string }

func (q *fakeQuarantine) List(context.Context) ([]string, error) { return []string{q.id}, nil }

func (q *fakeQuarantine) Release(context.Context, string, string) (id string, err error) {
	id, q.id = q.id, ""
	return id, nil
}

func useQuarantine(t *testing.T, id string) *fakeQuarantine {
	old, q := localQuarantine, &fakeQuarantine{id}
	localQuarantine = q
	t.Cleanup(func() { localQuarantine = old })
	return q
}

func TestImageUnquarantine_ReleasesOnMachineAndInSite(t *testing.T) {
	id := strings.Repeat("5e", 32)
	absent := api.UsageError(errors.New("not quarantined"))
	worker := &api.ExitError{Code: api.ExitRefused, Err: errors.New("not a master")}
	for name, tc := range map[string]struct {
		local   string
		siteErr error
		code    int
	}{
		"both":                  {local: id},
		"site only":             {},
		"machine only":          {local: id, siteErr: absent},
		"machine, on a worker":  {local: id, siteErr: worker},
		"neither":               {siteErr: absent, code: api.ExitUsage},
		"site only on a worker": {siteErr: worker, code: api.ExitRefused},
	} {
		t.Run(name, func(t *testing.T) {
			useQuarantine(t, tc.local)
			dir, err := os.MkdirTemp("", "muster") // socket paths must be short
			require.NoError(t, err)
			server, err := api.Serve(dir, api.SocketName, api.NewMux([]api.Handler{
				api.Handle(api.ChangeRollout, func(context.Context, api.RolloutRequest) (api.Rollout, error) {
					return api.Rollout{}, tc.siteErr
				}),
			}), slog.New(slog.DiscardHandler))
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, errors.Join(server.Close(), os.RemoveAll(dir))) })

			r := clitest.Run(t, "", "os", "unquarantine", id[:12], "--run-dir", dir)
			require.Equal(t, tc.code, r.Code, r.Stderr)
			require.Equal(t, tc.local != "", strings.Contains(r.Stdout, "on this machine"), r.Stdout)
			require.Equal(t, tc.siteErr == nil, strings.Contains(r.Stdout, "in the site"), r.Stdout)
		})
	}
}

func TestImageUnquarantine_LeavesThisMachineAloneWithSite(t *testing.T) {
	q := useQuarantine(t, "5e")
	require.NotEqual(t, api.ExitOK, clitest.Run(t, "", "--site", "unknown", "os", "unquarantine", "5e").Code)
	require.Equal(t, "5e", q.id)
}
