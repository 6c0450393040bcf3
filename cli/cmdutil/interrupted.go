package cmdutil

import (
	"context"
	"errors"
	"slices"

	"github.com/muster-edge/muster/api"
)

// WrapInterrupted replaces a cancellation error with a message that describes the state left by Ctrl-C. Errors with any
// other cause are returned unchanged.
func WrapInterrupted(err error, state string) error {
	if !errors.Is(err, context.Canceled) || hasOtherCause(err) {
		return err
	}
	return &api.ExitError{Code: api.ExitFailed, Err: interruptedError{err, state}}
}

func hasOtherCause(err error) bool {
	switch e := err.(type) { //nolint:errorlint // walks the error tree one level at a time
	case interface{ Unwrap() []error }:
		return slices.ContainsFunc(e.Unwrap(), func(one error) bool {
			return !errors.Is(one, context.Canceled) || hasOtherCause(one)
		})
	case interface{ Unwrap() error }:
		return hasOtherCause(e.Unwrap())
	}
	return false
}

type interruptedError struct {
	err   error
	state string
}

func (e interruptedError) Error() string { return "interrupted; " + e.state }

func (e interruptedError) Unwrap() error { return e.err }
