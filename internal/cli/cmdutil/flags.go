package cmdutil

import "github.com/spf13/cobra"

// Complete says how a flag is completed.
func Complete(c *cobra.Command, flag string, fn cobra.CompletionFunc) {
	if err := c.RegisterFlagCompletionFunc(flag, fn); err != nil {
		panic(err) // there is no such flag
	}
}

// CompleteChoices says which words a flag takes.
func CompleteChoices(c *cobra.Command, flag string, words ...string) {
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

// CompleteCloudConfigs has a shell offer files that may be cloud-configs.
func CompleteCloudConfigs(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	return []string{"yaml", "yml"}, cobra.ShellCompDirectiveFilterFileExt
}
