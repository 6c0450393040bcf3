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
	"github.com/muster-edge/muster/roles"
)

// Configured is a site that takes every configuration, one machine after another.
type Configured struct {
	mu     sync.Mutex
	now    api.Configuration
	Text   string
	Proved string                  // the text that all machines stay with
	Steps  []api.ConfigurationStep // that kiosk-1 goes through, one with each look after somebody asked
	Asked  []api.ConfigurationRequest
}

// ServeConfigured has a machine of such a site answer, and returns the flags that lead to it.
func ServeConfigured(t *testing.T, s *Configured) []string {
	t.Helper()
	dir, err := os.MkdirTemp("", "muster") // the path of a socket has to be short
	require.NoError(t, err)
	server, err := api.Serve(dir, api.SocketName, api.Mux([]api.Handler{
		api.Handle(api.GetStatus, func(context.Context, api.None) (api.Status, error) {
			return api.Status{ID: "A", Hostname: "kiosk-1"}, nil
		}),
		api.Handle(api.GetConfig, func(context.Context, api.None) (api.Configuration, error) { return s.look(), nil }),
		api.Handle(api.GetConfigText, func(context.Context, api.None) (api.ConfigurationText, error) {
			return api.ConfigurationText{Text: s.Text, Proved: s.Proved}, nil
		}),
		api.Handle(api.ChangeConfig, s.change),
	}), slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, errors.Join(server.Close(), os.RemoveAll(dir))) })
	return []string{"--run-dir", dir}
}

func (s *Configured) look() api.Configuration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.Steps) > 0 && len(s.Asked) > 0 {
		s.now.Machines[0].Step, s.Steps = s.Steps[0], s.Steps[1:]
		s.now.State = api.ConfigurationMoves
		switch s.now.Machines[0].Step {
		case api.ConfigurationTaken:
			s.now.State = api.ConfigurationSettled
		case api.ConfigurationRefused:
			s.now.State, s.now.Reason = api.ConfigurationHalted, "kiosk-1 does not stay with it: nobody hears it"
		}
	}
	return s.now
}

func (s *Configured) change(_ context.Context, asked api.ConfigurationRequest) (plan api.ConfigurationPlan, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	plan.Machines = []api.ConfigurationMachine{
		{Hostname: "kiosk-1", ID: "A", Step: api.ConfigurationWaits, Needs: "k3s"},
		{Hostname: "kiosk-2", ID: "B", Step: api.ConfigurationOff, Reason: "it takes this one when it is back"},
	}
	if asked.Text != s.Text {
		plan.Difference = "--- now\n+++ then\n@@ -1 +1 @@\n-" + s.Text + "+" + asked.Text
	}
	if asked.DryRun {
		return plan, nil
	}
	s.Asked = append(s.Asked, asked)
	s.Text = asked.Text
	s.now.Revision = &roles.Revision{Number: 7, Digest: strings.Repeat("7", 64), By: "anna", At: time.Now()}
	s.now.Machines = plan.Machines
	plan.ID = s.now.Revision.ID()
	return plan, nil
}
