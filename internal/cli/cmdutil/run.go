// Package cmdutil holds what the commands share: flags, prompts, output, progress, exit codes and the client of the
// agent. Its helpers for images and cloud-configs exist only on Linux.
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
	if !signal.Ignored(syscall.SIGHUP) { // as nohup does
		signals = append(signals, syscall.SIGHUP)
	}
	ctx, stop := signal.NotifyContext(context.Background(), signals...)
	context.AfterFunc(ctx, func() {
		// The second one ends what does not listen. A terminal that goes away hangs up twice.
		if hangups := signals[2:]; len(hangups) > 0 { // none would be all signals
			signal.Notify(make(chan os.Signal, 1), hangups...)
		}
		stop()
	})
	root.SetArgs(args)
	return HandleError(Execute(ctx, root), os.Stderr)
}

// Execute runs a command, and ends what it has opened.
func Execute(ctx context.Context, root *cobra.Command) error {
	var w sitePool
	root.InitDefaultCompletionCmd()
	for _, c := range root.Commands() {
		if c.Name() == "completion" {
			WrapArgs(c)
		}
	}
	err := root.ExecuteContext(context.WithValue(ctx, sitePoolKey{}, &w))
	if w.pool != nil {
		w.pool.Close()
	}
	return err
}

// HandleError says what went wrong and returns the exit code for it.
func HandleError(err error, w io.Writer) int {
	if err == nil {
		return api.ExitOK
	}
	code := api.ExitFailed
	if exit, ok := errors.AsType[*api.ExitError](err); ok {
		code = exit.Code
	}
	// It may quote the name of a file in an image, or what a disk says of itself.
	if text := sanitize.Text(err.Error()); text != "" {
		fmt.Fprintln(w, "muster:", text)
	}
	return code
}

// UsageError makes err end with the exit code for wrong usage.
func UsageError(err error) error { return &api.ExitError{Code: api.ExitUsage, Err: err} }

// RefusedError makes err end with the exit code for a refusal.
func RefusedError(err error) error { return &api.ExitError{Code: api.ExitRefused, Err: err} }

// TimeoutError makes err end with the exit code for a wait that timed out.
func TimeoutError(err error) error { return &api.ExitError{Code: api.ExitTimeout, Err: err} }
