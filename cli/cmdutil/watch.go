package cmdutil

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
)

const (
	// WatchInterval is the interval between status polls.
	WatchInterval = 2 * time.Second
	// UnreachableTimeout is how long to tolerate errors from a machine that responded before. It may be rebooting for
	// the rollout, and it does not recognize the user until it has loaded its ledger.
	UnreachableTimeout = 10 * time.Minute
)

// Watcher polls the progress of an operation that the site carries out by itself.
type Watcher[T any] struct {
	Subject  string // "the rollout"
	Hint     string // tells the user how to resume watching
	Endpoint api.Endpoint[api.Empty, T]
	Print    func(w io.Writer, current T, printed map[string]string) error
	IsDone   func(current T) bool
}

// Watch prints one line for each change until the operation is done. It tolerates temporary outages of the agent.
func (s Watcher[T]) Watch(c *cobra.Command) (current T, err error) {
	printed := map[string]string{}
	var lastResponse time.Time
	tick := time.NewTicker(WatchInterval)
	defer tick.Stop()
	for {
		current, err = Call(c, s.Endpoint, nil)
		switch {
		case err != nil && lastResponse.IsZero():
			return current, err
		case err != nil && time.Since(lastResponse) > UnreachableTimeout:
			return current, TimeoutError(fmt.Errorf("%s continues, but its status is unavailable: %w", s.Subject, err))
		case err != nil:
			if err := PrintChange(c.ErrOrStderr(), printed, "", DescribeOutage(err)); err != nil {
				return current, err
			}
		default:
			lastResponse = time.Now()
			if err := s.Print(c.ErrOrStderr(), current, printed); err != nil || s.IsDone(current) {
				return current, err
			}
		}
		select {
		case <-c.Context().Done():
			return current, TimeoutError(errors.New("interrupted; " + s.Subject + " continues. " + s.Hint))
		case <-tick.C:
		}
	}
}

// DescribeOutage describes an error from an agent that responded earlier. Agents restart during rollouts, so the
// message does not suggest troubleshooting.
func DescribeOutage(err error) string {
	if _, isResponse := errors.AsType[*api.ExitError](err); isResponse && !errors.Is(err, api.ErrNoAgent) {
		return err.Error()
	}
	return "Waiting for the agent, which may be restarting."
}

// PrintChange prints msg if it differs from the last one for key, which is a machine ID or "" for the site.
func PrintChange(w io.Writer, printed map[string]string, key, msg string) error {
	state := condition.WithoutDurations(msg)
	if printed[key] == state {
		return nil
	}
	printed[key] = state
	_, err := fmt.Fprintf(w, "%s  %s\n", time.Now().Format(time.TimeOnly), msg)
	return err
}
