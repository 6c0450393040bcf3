package cli

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/cli/cmdutil"
)

const (
	// watchInterval is between two looks at what a site does.
	watchInterval = 2 * time.Second
	// unreachableTimeout is for how long a machine that answered before may say nothing, or that it does not know who
	// asks: it restarts in its turn, and reads its decisions last.
	unreachableTimeout = 10 * time.Minute
)

// watcher is what a site does by itself, while a command only looks on.
type watcher[T any] struct {
	subject  string // "the rollout"
	hint     string // what shows it, for somebody who stopped watching
	endpoint api.Endpoint[api.Empty, T]
	print    func(w io.Writer, current T, printed map[string]string) error
	isDone   func(current T) bool
}

// watch prints what changes, a line each, until it is over. Who is asked may be away for a while.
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
			return current, cmdutil.TimeoutError(fmt.Errorf("%s goes on, and nobody says how: %w", s.subject, err))
		case err != nil:
			if err := printChange(c.ErrOrStderr(), printed, "", err.Error()); err != nil {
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
			return current, cmdutil.TimeoutError(errors.New("interrupted; " + s.subject + " goes on, " + s.hint))
		case <-tick.C:
		}
	}
}

// printChange prints what is new about somebody, "" for the site.
func printChange(w io.Writer, printed map[string]string, key, msg string) error {
	if printed[key] == msg {
		return nil
	}
	printed[key] = msg
	_, err := fmt.Fprintf(w, "%s  %s\n", time.Now().Format(time.TimeOnly), msg)
	return err
}
