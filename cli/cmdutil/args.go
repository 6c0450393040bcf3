package cmdutil

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
)

// WrapArgs makes argument errors of c and its subcommands exit with the usage code, and replaces cobra's message with
// the usage line. The arguments are not echoed, because one may be a token. File completion is disabled unless a
// command enables it.
func WrapArgs(c *cobra.Command) {
	if c.ValidArgsFunction == nil && len(c.ValidArgs) == 0 {
		c.ValidArgsFunction = cobra.NoFileCompletions
	}
	if check := c.Args; check != nil {
		c.Args = func(c *cobra.Command, args []string) error {
			err := check(c, args)
			if err == nil {
				if err = c.ValidateFlagGroups(); err != nil { // cobra checks this later, with another exit code
					return UsageError(err)
				}
				return nil
			}
			if c.HasAvailableSubCommands() && strings.HasPrefix(err.Error(), "unknown command") {
				return UsageError(unknownCommand(c, args[0]))
			}
			for _, prefix := range []string{"unknown command", "accepts ", "requires "} {
				if strings.HasPrefix(err.Error(), prefix) {
					err = fmt.Errorf("invalid arguments (usage: `%s`)", c.UseLine())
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
		if c.Annotations == nil {
			c.Annotations = map[string]string{}
		}
		c.Annotations[groupAnnotation] = ""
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

// groupAnnotation marks a command that only contains subcommands.
const groupAnnotation = "group"

// IsGroup reports whether c only contains subcommands, and does nothing itself but print help.
func IsGroup(c *cobra.Command) bool {
	_, ok := c.Annotations[groupAnnotation]
	return ok
}

func unknownCommand(c *cobra.Command, name string) error {
	if name == "" || len(name) > 32 { // may be a misplaced token
		return fmt.Errorf("unknown command; see `%s --help`", c.CommandPath())
	}
	// Scale the allowed edit distance with the name's length, because any two short words are only a few edits apart.
	c.SuggestionsMinimumDistance = min(2, len(name)/3)
	suggestions := pathsNamed(c, name)
	for _, similar := range c.SuggestionsFor(name) {
		suggestions = append(suggestions, c.CommandPath()+" "+similar)
	}
	if len(suggestions) > 0 {
		return fmt.Errorf("unknown command %q; did you mean `%s`?", name, strings.Join(suggestions, "`, `"))
	}
	return fmt.Errorf("unknown command %q; see `%s --help`", name, c.CommandPath())
}

// pathsNamed returns the visible commands below c that have this name, for a user who has omitted the group.
func pathsNamed(c *cobra.Command, name string) (paths []string) {
	for _, sub := range c.Commands() {
		if sub.Hidden {
			continue
		}
		if sub.Name() == name {
			paths = append(paths, sub.CommandPath())
		}
		paths = append(paths, pathsNamed(sub, name)...)
	}
	return paths
}

// OptionalArg returns the first argument, or "" if there is none.
func OptionalArg(args []string) string {
	if len(args) == 0 {
		return ""
	}
	return args[0]
}

// MissingError returns the usage error of a command that lacks one of several required arguments and flags.
func MissingError(c *cobra.Command, required string) error {
	return UsageError(fmt.Errorf("%s are required; see `%s --help`", required, c.CommandPath()))
}
