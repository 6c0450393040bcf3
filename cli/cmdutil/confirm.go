package cmdutil

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/internal/process"
)

// IsTerminal reports whether in is an interactive terminal. It returns false for /dev/null, which services and cron
// jobs read from.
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

// openTerminal opens the controlling terminal.
var openTerminal = func() (io.ReadCloser, error) { return process.OpenTerminal() }

var (
	// ErrDeclined is returned when the user does not confirm at the prompt.
	ErrDeclined = RefusedError(errors.New("not confirmed; nothing was changed"))
	// ErrNoTerminal is returned when a command needs confirmation but cannot prompt for it.
	ErrNoTerminal = UsageError(errors.New("confirmation is required, but there is no terminal; " +
		"nothing was changed. Run the command again with --yes"))
)

// Confirmation holds the --yes and --dry-run flags of a destructive command. The command prints what it will do, also
// under --yes, and then calls Ask or AskTyped:
//
//	if proceed, err := confirm.Ask(c); !proceed {
//		return err
//	}
type Confirmation struct {
	yes, dryRun bool
	word        string // see RequireWord
}

// AddConfirmFlags adds --yes and --dry-run. If both are given, --dry-run wins.
func AddConfirmFlags(c *cobra.Command) *Confirmation {
	var f Confirmation
	c.Flags().BoolVarP(&f.yes, "yes", "y", false, "do not prompt for confirmation")
	c.Flags().BoolVar(&f.dryRun, "dry-run", false, "print what would be done, and change nothing")
	return &f
}

// AddLoseVolumesFlag adds --lose-volumes, without which --yes gives up no volume.
func AddLoseVolumesFlag(c *cobra.Command, volumes *[]string) {
	c.Flags().StringSliceVar(volumes, "lose-volumes", nil,
		"with --yes, confirm the loss of these local volumes, as --dry-run names them")
}

// ConfirmationOf returns the current values of the flags that [AddConfirmFlags] has added to c.
func ConfirmationOf(c *cobra.Command) *Confirmation {
	return &Confirmation{yes: flagValue(c, "yes") == "true", dryRun: flagValue(c, "dry-run") == "true"}
}

// DryRun reports whether --dry-run is set.
func (f *Confirmation) DryRun() bool { return f.dryRun }

// Confirmed reports whether Ask proceeds without a prompt.
func (f *Confirmation) Confirmed() bool { return f.yes && !f.dryRun }

// MayProceed reports whether Ask can return true. If it cannot, the command must not do any preparation that has side
// effects.
func (f *Confirmation) MayProceed(c *cobra.Command) bool {
	if f.yes || f.dryRun {
		return f.Confirmed()
	}
	in, err := promptInput(c)
	if err != nil {
		return false
	}
	defer in.Close() // read-only
	return true
}

// RequireWord makes Ask behave like AskTyped, for a plan that turns out to erase data.
func (f *Confirmation) RequireWord(word string) { f.word = word }

// Ask reports whether the command may proceed, and prompts for yes or no unless a flag decides. If proceed is false,
// the command returns err, which is nil only for --dry-run.
func (f *Confirmation) Ask(c *cobra.Command) (proceed bool, err error) {
	if f.word != "" {
		return f.AskTyped(c, f.word)
	}
	return f.ask(c, "Continue? [y/N] ", func(answer string) bool {
		return strings.EqualFold(answer, "y") || strings.EqualFold(answer, "yes")
	})
}

// AskTyped is Ask for operations that erase data: the user must type word, such as the name of the disk.
func (f *Confirmation) AskTyped(c *cobra.Command, word string) (proceed bool, err error) {
	return f.ask(c, "Type "+word+" to continue: ", func(answer string) bool { return answer == word })
}

// AskChoice prompts for one of choices, and returns it. No flag can answer, so with --yes or --dry-run it returns
// ErrNoTerminal.
func (f *Confirmation) AskChoice(c *cobra.Command, prompt string, choices []string) (choice string, err error) {
	if f.yes || f.dryRun {
		return "", ErrNoTerminal
	}
	_, err = f.ask(c, prompt, func(answer string) bool {
		choice = answer
		return slices.Contains(choices, answer)
	})
	return choice, err
}

func (f *Confirmation) ask(c *cobra.Command, prompt string, accepts func(answer string) bool) (bool, error) {
	if f.dryRun {
		fmt.Fprintln(c.ErrOrStderr(), "Dry run: nothing was changed.")
		return false, nil
	}
	if f.yes {
		return true, nil
	}
	in, err := promptInput(c)
	if err != nil {
		return false, err
	}
	defer in.Close() // read-only
	fmt.Fprint(c.ErrOrStderr(), prompt)
	line, err := bufio.NewReader(interruptible{c.Context(), in}).ReadString('\n')
	switch {
	case c.Context().Err() != nil:
		fmt.Fprintln(c.ErrOrStderr())
		return false, WrapInterrupted(c.Context().Err(), "nothing was changed")
	case err != nil && !errors.Is(err, io.EOF):
		return false, fmt.Errorf("read answer: %w", err)
	case !accepts(strings.TrimSpace(line)):
		return false, ErrDeclined
	}
	return true, nil
}

// promptInput returns the terminal to read an answer from, or ErrNoTerminal. If standard input carries data, such as a
// key or a configuration, it uses the controlling terminal, provided that the prompt on standard error is visible.
func promptInput(c *cobra.Command) (io.ReadCloser, error) {
	if in := c.InOrStdin(); IsTerminal(in) {
		return io.NopCloser(in), nil
	}
	if IsTerminal(c.ErrOrStderr()) {
		if tty, err := openTerminal(); err == nil {
			return tty, nil
		}
	}
	return nil, ErrNoTerminal
}

// ConfirmPlan shows what a destructive command will do, and reports whether it may proceed. With --dry-run, the plan is
// the command's output. Otherwise it goes to standard error, so that standard output holds only the result.
func ConfirmPlan[T any](
	c *cobra.Command, confirm *Confirmation, output Format, plan T, text func(io.Writer, T) error,
) (proceed bool, err error) {
	if confirm.DryRun() {
		err = Print(c, output, plan, text)
	} else {
		err = text(c.ErrOrStderr(), plan)
	}
	if err != nil {
		return false, err
	}
	return confirm.Ask(c)
}

// ConfirmAction is ConfirmPlan for a command whose effect is described by a fixed text.
func ConfirmAction(c *cobra.Command, confirm *Confirmation, effect string) (proceed bool, err error) {
	return ConfirmPlan(c, confirm, FormatText, effect, func(w io.Writer, effect string) error {
		_, err := fmt.Fprintln(w, effect)
		return err
	})
}
