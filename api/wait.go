package api

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/muster-edge/muster/roles"
)

// pollInterval is between two looks at a change that is under way.
const pollInterval = time.Second

// WaitForChange returns when a change is done that was asked for; progress
// hears what it waits for. The error is an ExitError with ExitTimeout when ctx ends
// before; the change goes on.
func (c *Client) WaitForChange(
	ctx context.Context, req ChangeRequest, started Change, progress func(string),
) (last Change, err error) {
	req.Confirm, req.SinceGeneration = false, &started.RoleGeneration
	if req.Action != roles.RequestLeave {
		req.Node = started.ID // the name goes with the node
	}
	last = started
	return last, poll(ctx, progress, func() (waiting []string, done bool, err error) {
		current, err := Call(ctx, c, ChangeMember, req)
		var exit *ExitError
		switch {
		case err == nil:
			last = current
			if waiting = current.Waiting.Strings(); len(waiting) == 0 {
				waiting = []string{fmt.Sprintf("%s: %s, %s", current.Hostname, current.Action, current.State)}
			}
			return waiting, current.State == ChangeDone, nil
		case ctx.Err() == nil && errors.As(err, &exit) && exit.Code != ExitFailed:
			return nil, false, err
		}
		return []string{err.Error()}, false, nil
	})
}

// poll looks again and again until something is done that goes on by itself, and hands on what is new of what it waits
// for. The error is an ExitError with ExitTimeout when ctx ends before.
func poll(
	ctx context.Context, progress func(string), check func() (waiting []string, done bool, err error),
) error {
	reported := map[string]bool{}
	last := "`muster why` says what it waits for"
	for {
		waiting, done, err := check()
		if done || err != nil {
			return err
		}
		for _, message := range waiting {
			if !reported[message] && ctx.Err() == nil {
				reported[message], last = true, message
				progress(message)
			}
		}
		select {
		case <-time.After(pollInterval):
		case <-ctx.Done():
			return &ExitError{Code: ExitTimeout, Err: errors.New("not done yet, and it goes on by itself: " + last)}
		}
	}
}
