package cmdutil

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
)

// IsTerminal reports whether in is interactive. /dev/null, which services and cron jobs read, is not.
var IsTerminal = func(in any) bool {
	f, ok := in.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	if err != nil || info.Mode()&os.ModeCharDevice == 0 {
		return false
	}
	devNull, err := os.Stat(os.DevNull)
	return err != nil || !os.SameFile(info, devNull)
}

// ErrDeclined is returned when the user does not confirm.
var ErrDeclined = RefusedError(errors.New("not confirmed; nothing was changed"))

// Confirm prompts the user to type word. Without a terminal it does not prompt, and fails if required is set:
// destructive operations then need --yes.
func Confirm(c *cobra.Command, question, word string, required bool) error {
	if !IsTerminal(c.InOrStdin()) {
		if required {
			return UsageError(errors.New("nobody is there to confirm it (no terminal); say --yes"))
		}
		return nil
	}
	if question != "" {
		fmt.Fprintln(c.ErrOrStderr(), question)
	}
	ok, err := PromptWord(c.Context(), c.InOrStdin(), c.ErrOrStderr(), word)
	if err == nil && !ok {
		err = ErrDeclined
	}
	return WrapInterrupted(err, "nothing was changed")
}

// PromptWord prompts the user to type word, and reports whether they did.
func PromptWord(ctx context.Context, in io.Reader, out io.Writer, word string) (bool, error) {
	fmt.Fprintf(out, "Type %s to go on: ", word)
	line, err := bufio.NewReader(interruptible{ctx, in}).ReadString('\n')
	if ctx.Err() != nil {
		fmt.Fprintln(out)
		return false, ctx.Err()
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return false, fmt.Errorf("read answer: %w", err)
	}
	return strings.TrimSpace(line) == word, nil
}
