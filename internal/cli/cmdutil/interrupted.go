package cmdutil

import (
	"context"
	"errors"

	"github.com/muster-edge/muster/api"
)

// Interrupted says in a person's words what ctrl-C left behind; an error that tells more than the interrupt is kept.
func Interrupted(err error, left string) error {
	if !errors.Is(err, context.Canceled) || tellsMore(err) {
		return err
	}
	return &api.ExitError{Code: api.ExitFailed, Err: interruptedError{err, left}}
}

func tellsMore(err error) bool {
	switch e := err.(type) {
	case interface{ Unwrap() []error }:
		for _, one := range e.Unwrap() {
			if !errors.Is(one, context.Canceled) || tellsMore(one) {
				return true
			}
		}
	case interface{ Unwrap() error }:
		return tellsMore(e.Unwrap())
	}
	return false
}

type interruptedError struct {
	err  error
	left string
}

func (e interruptedError) Error() string { return "interrupted; " + e.left }

func (e interruptedError) Unwrap() error { return e.err }
