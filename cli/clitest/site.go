package clitest

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// FakeSite is a fake site that accepts every configuration and rolls it out one machine at a time.
type FakeSite struct {
	// Deferred makes a waiting node wait for the maintenance window.
	Deferred  bool
	mu        sync.Mutex
	current   api.Configuration
	Text      string
	Confirmed string                  // the configuration that passed on all machines
	Steps     []api.ConfigurationStep // kiosk-1 advances by one with each poll after a request
	Unapplied condition.Condition     // what the plan predicts for kiosk-1
	Overrides []roles.Override        // every text keeps them
	Requests  []api.ConfigurationRequest
}

// ServeFakeSite serves the agent API for s, and returns the flags that connect to it.
func ServeFakeSite(t *testing.T, s *FakeSite) []string {
	t.Helper()
	dir, err := os.MkdirTemp("", "muster") // socket paths must be short
	require.NoError(t, err)
	server, err := api.Serve(dir, api.SocketName, api.NewMux([]api.Handler{
		api.Handle(api.GetStatus, func(context.Context, api.Empty) (api.Status, error) {
			return api.Status{ID: "A", Hostname: "kiosk-1"}, nil
		}),
		api.Handle(api.GetConfig, func(context.Context, api.Empty) (api.Configuration, error) { return s.getConfig(), nil }),
		api.Handle(api.GetConfigText, func(context.Context, api.Empty) (api.ConfigurationText, error) {
			return api.ConfigurationText{Text: s.Text, LastGood: s.Confirmed}, nil
		}),
		api.Handle(api.ChangeConfig, s.changeConfig),
	}), slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, errors.Join(server.Close(), os.RemoveAll(dir))) })
	return []string{"--run-dir", dir}
}

func (s *FakeSite) getConfig() api.Configuration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.Steps) > 0 && len(s.Requests) > 0 {
		s.current.Machines[0].Step, s.Steps = s.Steps[0], s.Steps[1:]
		s.current.State = api.ConfigurationProgressing
		switch s.current.Machines[0].Step {
		case api.ConfigurationApplied:
			s.current.State = api.ConfigurationDone
		case api.ConfigurationWaiting:
			if s.Deferred {
				s.current.State = api.ConfigurationDeferred
			}
		case api.ConfigurationRejected:
			s.current.State = api.ConfigurationHalted
			s.current.Conditions = condition.List{
				condition.ConfigHalted.New("node", "kiosk-1"), condition.ConfigLostAllMasters.New(),
			}.Explain(nil)
		}
	}
	return s.current
}

func (s *FakeSite) changeConfig(_ context.Context, req api.ConfigurationRequest) (plan api.ConfigurationPlan, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	plan.Machines = []api.ConfigurationMachine{
		{
			Hostname: "kiosk-1", ID: "A", Step: api.ConfigurationWaiting, RestartScope: "k3s",
			Conditions: s.Unapplied.List().Explain(nil),
		},
		{
			Hostname: "kiosk-2", ID: "B", Step: api.ConfigurationOffline,
			Conditions: condition.TypeRolloutProgressing.Pending("The node will apply the configuration when it is back online.").List().Explain(nil),
		},
	}
	plan.Overrides = s.Overrides
	if plan.Repeats = req.Text == s.Text; !plan.Repeats {
		plan.Diff = "--- current\n+++ new\n@@ -1 +1 @@\n-" + s.Text + "+" + req.Text
	}
	if req.DryRun {
		return plan, nil
	}
	s.Requests = append(s.Requests, req)
	s.Text = req.Text
	s.current.Revision = &roles.Revision{Number: 7, Digest: strings.Repeat("7", 64), Author: "anna", CreatedAt: time.Now()}
	s.current.Machines = plan.Machines
	plan.ID = s.current.Revision.ID()
	return plan, nil
}

// ServeHandlers serves a local agent's API, and returns its run directory.
func ServeHandlers(t *testing.T, handlers []api.Handler) string {
	t.Helper()
	runDir, err := os.MkdirTemp("", "muster") // socket paths must be short
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(runDir)) })
	server, err := api.Serve(runDir, api.SocketName, api.NewMux(handlers), slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, server.Close()) })
	return runDir
}
