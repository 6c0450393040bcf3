package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/muster-edge/muster/roles"
)

// changePoll is between two looks at a change that is under way.
const changePoll = time.Second

// AwaitChange returns when a change is done that was asked for; progress
// hears what it waits for. The error is an ExitError with ExitTimeout when ctx ends
// before; the change goes on.
func (c *Client) AwaitChange(
	ctx context.Context, asked ChangeRequest, begun Change, progress func(string),
) (last Change, err error) {
	asked.Yes, asked.Since = false, &begun.Tenure
	if asked.Do != roles.RequestLeave {
		asked.Node = begun.ID // the name goes with the node
	}
	last = begun
	return last, await(ctx, progress, func() (waiting []string, done bool, err error) {
		now, err := Ask(ctx, c, ChangeMember, asked)
		var exit *ExitError
		switch {
		case err == nil:
			last = now
			what := cmp.Or(now.Waiting, fmt.Sprintf("%s: %s, %s", now.Hostname, now.Do, now.State))
			return []string{what}, now.State == ChangeDone, nil
		case ctx.Err() == nil && errors.As(err, &exit) && exit.Code != ExitFailed:
			return nil, false, err
		}
		return []string{err.Error()}, false, nil
	})
}

// await looks again and again until something is done that goes on by itself, and hands on what is new of what it waits
// for. The error is an ExitError with ExitTimeout when ctx ends before.
func await(
	ctx context.Context, progress func(string), look func() (waiting []string, done bool, err error),
) error {
	said := map[string]bool{}
	last := "`muster why` says what it waits for"
	for {
		waiting, done, err := look()
		if done || err != nil {
			return err
		}
		for _, sentence := range waiting {
			if !said[sentence] && ctx.Err() == nil {
				said[sentence], last = true, sentence
				progress(sentence)
			}
		}
		select {
		case <-time.After(changePoll):
		case <-ctx.Done():
			return &ExitError{Code: ExitTimeout, Err: errors.New("not done yet, and it goes on by itself: " + last)}
		}
	}
}
