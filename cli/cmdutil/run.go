// Package cmdutil holds what the commands share: flags, prompts, output, progress, exit codes and the client of the
// agent. Its helpers for images exist only on Linux.
package cmdutil

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/sanitize"
)

// Run runs the command of root that args name and returns its exit code. SIGINT, SIGTERM and SIGHUP cancel the command.
func Run(root *cobra.Command, args []string) int {
	signals := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) { // nohup ignores it
		signals = append(signals, syscall.SIGHUP)
	}
	ctx, stop := signal.NotifyContext(context.Background(), signals...)
	context.AfterFunc(ctx, func() {
		// A second signal kills a command that ignores the first. SIGHUP is exempt, because a closing terminal sends it
		// twice.
		if hangups := signals[2:]; len(hangups) > 0 { // an empty list would mean all signals
			signal.Notify(make(chan os.Signal, 1), hangups...)
		}
		stop()
	})
	root.SetArgs(args)
	return HandleError(Execute(ctx, root), os.Stderr)
}

// Execute runs a command and then closes its site connections.
func Execute(ctx context.Context, root *cobra.Command) error {
	var w sitePool
	root.InitDefaultCompletionCmd()
	for _, c := range root.Commands() {
		if c.Name() == "completion" {
			WrapArgs(c)
			AddTargetFlags(c)
		}
	}
	err := root.ExecuteContext(context.WithValue(ctx, sitePoolKey{}, &w))
	if w.pool != nil {
		if warning := w.pool.UnpinnedWarning(); warning != "" {
			Warnf(root, "%s", sanitize.Line(warning))
		}
		w.pool.Close()
	}
	return err
}

// HandleError prints err and returns its exit code.
func HandleError(err error, w io.Writer) int {
	if err == nil {
		return api.ExitOK
	}
	code := api.ExitFailed
	if exit, ok := errors.AsType[*api.ExitError](err); ok {
		code = exit.Code
	}
	// The error may quote untrusted text, such as a file name in an image or a disk's model.
	if text := sanitize.Text(err.Error()); text != "" {
		fmt.Fprintln(w, "muster:", text)
	}
	return code
}

// UsageError gives err the exit code for incorrect usage.
func UsageError(err error) error { return &api.ExitError{Code: api.ExitUsage, Err: err} }

// RefusedError gives err the exit code for a refusal.
func RefusedError(err error) error { return &api.ExitError{Code: api.ExitRefused, Err: err} }

// TimeoutError gives err the exit code for a timeout.
func TimeoutError(err error) error { return &api.ExitError{Code: api.ExitTimeout, Err: err} }
