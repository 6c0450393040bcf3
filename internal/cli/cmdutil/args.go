package cmdutil

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
)

// WrapArgs gives complaints about arguments the exit code for wrong usage, on
// every command, and says in place of cobra's how the command is called. What was
// typed is not repeated: it may be a token. A shell offers files only where a command says so.
func WrapArgs(c *cobra.Command) {
	if c.ValidArgsFunction == nil && len(c.ValidArgs) == 0 {
		c.ValidArgsFunction = cobra.NoFileCompletions
	}
	if check := c.Args; check != nil {
		c.Args = func(c *cobra.Command, args []string) error {
			err := check(c, args)
			if err == nil {
				if err = c.ValidateFlagGroups(); err != nil { // cobra does it later, with another exit code
					return UsageError(err)
				}
				return nil
			}
			for _, prefix := range []string{"unknown command", "accepts ", "requires "} {
				if strings.HasPrefix(err.Error(), prefix) {
					err = fmt.Errorf("wrong arguments: it is `%s`", c.UseLine())
				}
			}
			return UsageError(fmt.Errorf("%w; see `%s --help`", err, c.CommandPath()))
		}
	}
	if c.Name() == "help" {
		c.Args = func(c *cobra.Command, args []string) error {
			if found, rest, err := c.Root().Find(args); err != nil || len(rest) > 0 {
				return UsageError(unknownCommand(found, rest[0]))
			}
			return nil
		}
	}
	if c.HasSubCommands() && c.Run == nil && c.RunE == nil {
		AllowRemote(c) // it complains about what was typed, and asks nobody
		c.Args = cobra.ArbitraryArgs
		c.RunE = func(c *cobra.Command, args []string) error {
			if len(args) > 0 {
				return UsageError(unknownCommand(c, args[0]))
			}
			return c.Help()
		}
	}
	for _, sub := range c.Commands() {
		WrapArgs(sub)
	}
}

func unknownCommand(c *cobra.Command, name string) error {
	if name == "" || len(name) > 32 { // a token that was put in the wrong place
		return fmt.Errorf("that is no command; see `%s --help`", c.CommandPath())
	}
	// Letters that may be wrong: among short words everything is alike.
	c.SuggestionsMinimumDistance = min(2, len(name)/3)
	if suggestions := c.SuggestionsFor(name); len(suggestions) > 0 {
		return fmt.Errorf("unknown command %q; did you mean `%s %s`?",
			name, c.CommandPath(), strings.Join(suggestions, "`, `"+c.CommandPath()+" "))
	}
	return fmt.Errorf("unknown command %q; see `%s --help`", name, c.CommandPath())
}
