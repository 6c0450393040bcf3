package vm

import (
	"errors"
	"fmt"
	"strings"
)

// ErrOff indicates that the machine is not running.
var ErrOff = errors.New("the machine is off")

// ErrResetLoop indicates that a machine reset more often than Options.MaxResets allows.
var ErrResetLoop = errors.New("the machine keeps resetting")

// ExitError reports a failed guest command.
type ExitError struct {
	Script string
	Code   int
	Output string
}

func (e *ExitError) Error() string {
	return fmt.Sprintf("run %q in the guest: exit %d: %s", e.Script, e.Code, strings.TrimSpace(e.Output))
}
