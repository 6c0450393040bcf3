package site

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
)

// slotState is the subset of `muster os status -o json` that the tests read.
type slotState struct {
	Booted string
	Slots  map[string]struct {
		Version, Problem string
		Good             bool
	}
	FallbackReason condition.Condition `json:"fallback_reason"`
}

// describe returns the running version and slot, with "on trial" while the health check is pending.
func (s slotState) describe() string {
	booted := s.Slots[s.Booted]
	desc := booted.Version + " from " + s.Booted
	if !booted.Good {
		desc += " on trial"
	}
	return desc
}

// waitBooted waits until a node's [slotState.describe] equals want.
func (s *testSite) waitBooted(name, want string) (state slotState) {
	s.t.Helper()
	s.eventually(shortTimeout, name+" runs "+want, func() error {
		state = slotState{}
		err := s.runJSON(name, &state, "muster", "os", "status", "-o", "json")
		if err == nil && state.describe() != want {
			err = fmt.Errorf("it runs %+v", state)
		}
		return err
	})
	return state
}

// A machine keeps a new image that passes the health check, and rolls back from one that fails.
func TestLongSlots_RollBackToLastGoodImage(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 2
	s := startSite(t, 2, config, withImage(buildImage(t, "v1", nil)))
	s.waitReady(shortTimeout)
	s.waitBooted("n1", "v1 from active")

	s.run("n1", "muster", "os", "upgrade", buildImage(t, "v2", nil))
	s.run("n1", "muster", "node", "reboot")
	s.waitBooted("n1", "v2 from active")

	s.run("n1", "muster", "os", "upgrade", buildImage(t, "v3", map[string]string{"usr/bin/muster": crashingAgent(t)}))
	s.run("n1", "muster", "node", "reboot")
	state := s.waitBooted("n1", "v2 from passive")
	require.Contains(t, []condition.Code{
		condition.BootAttemptsExhausted, condition.AgentUnresponsive, condition.AgentCrashLooping,
	}, state.FallbackReason.Code)
}

// writerFunc adapts a function to io.Writer.
type writerFunc func(text string)

func (w writerFunc) Write(text []byte) (int, error) {
	w(string(text))
	return len(text), nil
}

// An upgrade started over SSH completes even if the connection drops and the agent is killed.
func TestUpgrade_SurvivesKilledCommandAndAgent(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 1
	s := startSite(t, 1, config, withImage(buildImage(t, "v1", nil)))
	s.waitReady(shortTimeout)
	s.waitBooted("n1", "v1 from active")

	v2 := buildImage(t, "v2", map[string]string{"usr/lib/large": strings.Repeat("large", 5<<20)})
	session, cancel := context.WithCancel(t.Context())
	defer cancel()
	err := s.Run(session, "n1", lab.Command{
		Args: []string{"muster", "os", "upgrade", v2}, Stderr: writerFunc(func(string) { cancel() }),
	})
	require.ErrorIs(t, err, context.Canceled, "the command was killed on its way")
	require.NoError(t, s.KillAgent(t.Context(), "n1", unix.SIGKILL))
	s.eventually(shortTimeout, "active holds v2", func() error {
		var state slotState
		err := s.runJSON("n1", &state, "muster", "os", "status", "-o", "json")
		if err == nil && state.Slots["active"].Version != "v2" {
			err = errors.New("not yet")
		}
		return err
	})
	require.NoError(t, s.Start(t.Context()))
	s.waitReady(shortTimeout)
	require.Contains(t, s.run("n1", "muster", "os", "upgrade", v2), "contains v2")
}
