package api

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// pollInterval is the delay between checks of an operation in progress.
const pollInterval = time.Second

// WaitForChange waits until a requested change is done, and passes what it is waiting for to progress. If ctx is done
// first, it returns an [ExitError] with ExitTimeout and the change continues.
func (c *Client) WaitForChange(
	ctx context.Context, req ChangeRequest, started Change, progress func(string),
) (last Change, err error) {
	req.Confirm, req.SinceGeneration = false, &started.RoleGeneration
	if req.Action != roles.RequestLeave {
		req.Node = started.ID // the name is deleted with the node
	}
	last = started
	return last, poll(ctx, progress, func() (waiting []string, done bool, err error) {
		current, err := Call(ctx, c, ChangeMember, req)
		var exit *ExitError
		switch {
		case err == nil:
			last = current
			if waiting = current.Waiting.Strings(); len(waiting) == 0 {
				waiting = []string{fmt.Sprintf("%s: %s %s", current.Hostname, current.Action, current.State)}
			}
			return waiting, current.State == ChangeDone, nil
		case ctx.Err() == nil && errors.As(err, &exit) && exit.Code != ExitFailed:
			return nil, false, err
		}
		return []string{err.Error()}, false, nil
	})
}

// poll calls check until it reports done or fails, and passes each new message to progress. If ctx is done first, it
// returns an [ExitError] with ExitTimeout.
func poll(
	ctx context.Context, progress func(string), check func() (waiting []string, done bool, err error),
) error {
	reported := map[string]bool{}
	last := "run `muster why` to see its progress"
	for {
		waiting, done, err := check()
		if done || err != nil {
			return err
		}
		for _, message := range waiting {
			if ctx.Err() != nil {
				break
			}
			last = message
			if key := condition.WithoutDurations(message); !reported[key] {
				reported[key] = true
				progress(message)
			}
		}
		select {
		case <-time.After(pollInterval):
		case <-ctx.Done():
			err := errors.New("timed out waiting, but the operation continues in the background: " + last)
			return &ExitError{Code: ExitTimeout, Err: err}
		}
	}
}
