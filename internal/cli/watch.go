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
	// lookEvery is between two looks at what a site does.
	lookEvery = 2 * time.Second
	// awayTime is for how long a machine that answered before may say nothing, or that it does not know who asks: it
	// restarts in its turn, and reads its decisions last.
	awayTime = 10 * time.Minute
)

// watched is what a site does by itself, while a command only looks on.
type watched[T any] struct {
	what string // "the rollout"
	look string // what shows it, for somebody who stopped watching
	ask  api.Endpoint[api.None, T]
	tell func(w io.Writer, now T, said map[string]string) error
	over func(now T) bool
}

// watch prints what changes, a line each, until it is over. Who is asked may be away for a while.
func (s watched[T]) watch(c *cobra.Command) (now T, err error) {
	said := map[string]string{}
	var answered time.Time
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for {
		now, err = cmdutil.Ask(c, s.ask, nil)
		switch {
		case err != nil && answered.IsZero():
			return now, err
		case err != nil && time.Since(answered) > awayTime:
			return now, &api.ExitError{
				Code: api.ExitTimeout, Err: fmt.Errorf("%s goes on, and nobody says how: %w", s.what, err),
			}
		case err != nil:
			if err := tellChange(c.ErrOrStderr(), said, "", err.Error()); err != nil {
				return now, err
			}
		default:
			answered = time.Now()
			if err := s.tell(c.ErrOrStderr(), now, said); err != nil || s.over(now) {
				return now, err
			}
		}
		select {
		case <-c.Context().Done():
			return now, &api.ExitError{Code: api.ExitTimeout, Err: errors.New("interrupted; " + s.what + " goes on, " + s.look)}
		case <-tick.C:
		}
	}
}

// tellChange prints what is new about somebody, "" for the site.
func tellChange(w io.Writer, said map[string]string, who, what string) error {
	if said[who] == what {
		return nil
	}
	said[who] = what
	_, err := fmt.Fprintf(w, "%s  %s\n", time.Now().Format(time.TimeOnly), what)
	return err
}
