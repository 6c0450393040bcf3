package cli

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/cli/cmdutil"
)

const (
	// watchInterval is the interval between status polls.
	watchInterval = 2 * time.Second
	// unreachableTimeout is how long to tolerate errors from a machine that responded before. It may be rebooting for
	// the rollout, and it does not recognize the user until it has loaded its ledger.
	unreachableTimeout = 10 * time.Minute
)

// watcher polls the progress of an operation that the site carries out by itself.
type watcher[T any] struct {
	subject  string // "the rollout"
	hint     string // tells the user how to resume watching
	endpoint api.Endpoint[api.Empty, T]
	print    func(w io.Writer, current T, printed map[string]string) error
	isDone   func(current T) bool
}

// watch prints one line for each change until the operation is done. It tolerates temporary outages of the agent.
func (s watcher[T]) watch(c *cobra.Command) (current T, err error) {
	printed := map[string]string{}
	var lastResponse time.Time
	tick := time.NewTicker(watchInterval)
	defer tick.Stop()
	for {
		current, err = cmdutil.Call(c, s.endpoint, nil)
		switch {
		case err != nil && lastResponse.IsZero():
			return current, err
		case err != nil && time.Since(lastResponse) > unreachableTimeout:
			return current, cmdutil.TimeoutError(fmt.Errorf("%s continues, but its status is unavailable: %w", s.subject, err))
		case err != nil:
			if err := printChange(c.ErrOrStderr(), printed, "", describeOutage(err)); err != nil {
				return current, err
			}
		default:
			lastResponse = time.Now()
			if err := s.print(c.ErrOrStderr(), current, printed); err != nil || s.isDone(current) {
				return current, err
			}
		}
		select {
		case <-c.Context().Done():
			return current, cmdutil.TimeoutError(errors.New("interrupted; " + s.subject + " continues. " + s.hint))
		case <-tick.C:
		}
	}
}

// describeOutage describes an error from an agent that responded earlier. Agents restart during rollouts, so the
// message does not suggest troubleshooting.
func describeOutage(err error) string {
	if _, isResponse := errors.AsType[*api.ExitError](err); isResponse && !errors.Is(err, api.ErrNoAgent) {
		return err.Error()
	}
	return "Waiting for the agent, which may be restarting."
}

// printChange prints msg if it differs from the last one for key, which is a machine ID or "" for the site.
func printChange(w io.Writer, printed map[string]string, key, msg string) error {
	state := condition.WithoutDurations(msg)
	if printed[key] == state {
		return nil
	}
	printed[key] = state
	_, err := fmt.Fprintf(w, "%s  %s\n", time.Now().Format(time.TimeOnly), msg)
	return err
}
