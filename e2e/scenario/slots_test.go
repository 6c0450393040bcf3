package scenario

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/deploy/lab"
)

// slots is what `muster state -o json` says of a node, as far as these tests look.
type slots struct {
	Booted string
	Slots  map[string]struct {
		Version, Problem string
		Good             bool
	}
	FallbackReason string `json:"fallback_reason"`
}

// runs returns which version a node runs, and from which slot; "on trial" until it has proved good.
func (s slots) runs() string {
	booted := s.Slots[s.Booted]
	runs := booted.Version + " from " + s.Booted
	if !booted.Good {
		runs += " on trial"
	}
	return runs
}

// waitRuns waits until a node runs an image, as [slots.runs] says it.
func (s *testSite) waitRuns(name, want string) (state slots) {
	s.t.Helper()
	s.eventually(soonTime, name+" runs "+want, func() error {
		state = slots{}
		err := s.askJSON(name, &state, "muster", "state", "-o", "json")
		if err == nil && state.runs() != want {
			err = fmt.Errorf("it runs %+v", state)
		}
		return err
	})
	return state
}

// A machine runs a new image once it has proved good, and goes back from one that does not.
func TestLongANodeGoesBackToTheImageThatProvedGood(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 2
	s := site(t, 2, config, withImage(image(t, "v1", nil)))
	s.waitReady(soonTime)
	s.waitRuns("n1", "v1 from active")

	s.run("n1", "muster", "upgrade", "--source", image(t, "v2", nil))
	s.run("n1", "muster", "reboot")
	s.waitRuns("n1", "v2 from active")

	s.run("n1", "muster", "upgrade", "--source", image(t, "v3", map[string]string{"usr/bin/muster": endsAtOnce(t)}))
	s.run("n1", "muster", "reboot")
	state := s.waitRuns("n1", "v2 from passive")
	require.Contains(t, state.FallbackReason, "active was started as often as may be")
}

// writes is a function that takes what is written.
type writes func(text string)

func (w writes) Write(text []byte) (int, error) {
	w(string(text))
	return len(text), nil
}

// An upgrade over ssh is done although the line breaks, and although the agent ends that carries it out.
func TestAnUpgradeOutlivesItsCommandAndTheAgent(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 1
	s := site(t, 1, config, withImage(image(t, "v1", nil)))
	s.waitReady(soonTime)
	s.waitRuns("n1", "v1 from active")

	v2 := image(t, "v2", map[string]string{"usr/lib/large": strings.Repeat("large", 5<<20)})
	session, breaks := context.WithCancel(t.Context())
	defer breaks()
	err := s.Run(session, "n1", lab.Command{
		Args: []string{"muster", "upgrade", "--source", v2}, Stderr: writes(func(string) { breaks() }),
	})
	require.ErrorIs(t, err, context.Canceled, "the command was killed on its way")
	require.NoError(t, s.KillAgent(t.Context(), "n1", unix.SIGKILL))
	s.eventually(soonTime, "active holds v2", func() error {
		var state slots
		err := s.askJSON("n1", &state, "muster", "state", "-o", "json")
		if err == nil && state.Slots["active"].Version != "v2" {
			err = errors.New("not yet")
		}
		return err
	})
	require.NoError(t, s.Start(t.Context()))
	s.waitReady(soonTime)
	require.Contains(t, s.run("n1", "muster", "upgrade", "--source", v2), "active holds v2")
}
