package cli

import "github.com/spf13/cobra"

// complete says how a flag is completed.
func complete(c *cobra.Command, flag string, how cobra.CompletionFunc) {
	if err := c.RegisterFlagCompletionFunc(flag, how); err != nil {
		panic(err) // there is no such flag
	}
}

// choices says which words a flag takes.
func choices(c *cobra.Command, flag string, words ...string) {
	complete(c, flag, cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp))
}

func runDir(c *cobra.Command) string {
	dir, err := c.Flags().GetString("run-dir")
	if err != nil {
		panic(err) // a flag of the root command
	}
	return dir
}

// cloudConfigs has a shell offer files that may be cloud-configs.
func cloudConfigs(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	return []string{"yaml", "yml"}, cobra.ShellCompDirectiveFilterFileExt
}
