package process

import (
	"context"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"strings"
)

// Error describes a program that could not start or that failed. It omits the program's arguments, standard input and
// standard output, any of which may contain secrets.
type Error struct {
	Command string
	Stderr  string
	Err     error
}

func (e *Error) Error() string {
	if e.Stderr == "" {
		return fmt.Sprintf("%s: %v", e.Command, e.Err)
	}
	return fmt.Sprintf("%s: %v: %s", e.Command, e.Err, e.Stderr)
}

func (e *Error) Unwrap() error { return e.Err }

// Run runs a program to completion and discards its standard output. Errors are those of [Output].
func Run(ctx context.Context, name string, args ...string) error {
	return run(ctx, "", nil, name, args)
}

// Output runs a program to completion and returns its standard output, even if it fails. The error is an [*Error]. It
// wraps the context's error if the context is done, or [ErrOutputTooLarge].
func Output(ctx context.Context, name string, args ...string) (string, error) {
	return Pipe(ctx, "", name, args...)
}

// Pipe is like [Output], and writes stdin to the program's standard input.
func Pipe(ctx context.Context, stdin, name string, args ...string) (string, error) {
	stdout := Buffer{Limit: MaxOutputSize}
	err := run(ctx, stdin, &stdout, name, args)
	if err == nil && stdout.IsTruncated() {
		err = &Error{Command: filepath.Base(name), Err: ErrOutputTooLarge}
	}
	return stdout.String(), err
}

func run(ctx context.Context, stdin string, stdout io.Writer, name string, args []string) error {
	stderr := Buffer{Limit: MaxMessageSize}
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(stdin), stdout, &stderr
	err := cmd.Run()
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		err = ctx.Err() // more useful than "signal: killed"
	}
	return &Error{Command: filepath.Base(name), Stderr: strings.TrimSpace(stderr.String()), Err: err}
}
