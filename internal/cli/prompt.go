package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
)

// isTerminal says whether somebody is there to answer. What a service or a job of cron reads is none.
var isTerminal = func(in any) bool {
	f, is := in.(*os.File)
	if !is {
		return false
	}
	info, err := f.Stat()
	if err != nil || info.Mode()&os.ModeCharDevice == 0 {
		return false
	}
	nobody, err := os.Stat(os.DevNull)
	return err != nil || !os.SameFile(info, nobody)
}

var errDeclined error = &api.ExitError{
	Code: api.ExitRefused, Err: errors.New("not confirmed; nothing was changed"),
}

// confirm asks for a word on a terminal. Elsewhere nobody is asked: what loses data (always) needs --yes there.
func confirm(c *cobra.Command, question, word string, always bool) error {
	if !isTerminal(c.InOrStdin()) {
		if always {
			return usage(errors.New("nobody is there to confirm it (no terminal); say --yes"))
		}
		return nil
	}
	if question != "" {
		fmt.Fprintln(c.ErrOrStderr(), question)
	}
	ok, err := typed(c.Context(), c.InOrStdin(), c.ErrOrStderr(), word)
	if err == nil && !ok {
		err = errDeclined
	}
	return interrupted(err, "nothing was changed")
}

// typed asks for a word.
func typed(ctx context.Context, in io.Reader, out io.Writer, word string) (bool, error) {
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
