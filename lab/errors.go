package lab

import (
	"errors"
	"fmt"
)

// Sentinel errors.
var (
	// ErrUsage marks an invalid request, such as one for an unknown node or a feature that this lab lacks.
	ErrUsage = errors.New("invalid usage")
	// ErrTimeout means that the awaited state was not reached. The lab is left running.
	ErrTimeout = errors.New("timed out")
	// ErrNotUp means that there is no lab in the directory.
	ErrNotUp = errors.New("no lab is running")
	// ErrNodeDown means that the node is powered off.
	ErrNodeDown = errors.New("node is down")
)

// ExitError reports a nonzero exit status of a command run in a node.
type ExitError struct {
	Code int // as in a shell: 128 + the signal number if killed by a signal
}

func (e *ExitError) Error() string { return fmt.Sprintf("exit status %d", e.Code) }

// ExitCode returns the process exit code for err: 0 for success, 1 for failure, 2 for a usage error, 3 for a timeout,
// or the command's own code for an [ExitError].
func ExitCode(err error) int {
	var exit *ExitError
	switch {
	case err == nil:
		return 0
	case errors.As(err, &exit):
		return exit.Code
	case errors.Is(err, ErrUsage):
		return 2
	case errors.Is(err, ErrTimeout):
		return 3
	}
	return 1
}
