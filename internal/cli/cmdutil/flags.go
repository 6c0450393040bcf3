package cmdutil

import "github.com/spf13/cobra"

// Complete says how a flag is completed.
func Complete(c *cobra.Command, flag string, how cobra.CompletionFunc) {
	if err := c.RegisterFlagCompletionFunc(flag, how); err != nil {
		panic(err) // there is no such flag
	}
}

// Choices says which words a flag takes.
func Choices(c *cobra.Command, flag string, words ...string) {
	Complete(c, flag, cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp))
}

// RunDir returns the value of --run-dir.
func RunDir(c *cobra.Command) string {
	dir, err := c.Flags().GetString("run-dir")
	if err != nil {
		panic(err) // a flag of the root command
	}
	return dir
}

// CloudConfigs has a shell offer files that may be cloud-configs.
func CloudConfigs(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	return []string{"yaml", "yml"}, cobra.ShellCompDirectiveFilterFileExt
}
