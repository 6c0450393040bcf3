package cmdutil

import "github.com/spf13/cobra"

// Complete registers the completion function of a flag.
func Complete(c *cobra.Command, flag string, fn cobra.CompletionFunc) {
	if err := c.RegisterFlagCompletionFunc(flag, fn); err != nil {
		panic(err) // there is no such flag
	}
}

// CompleteChoices completes a flag from a fixed list.
func CompleteChoices(c *cobra.Command, flag string, words ...string) {
	Complete(c, flag, cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp))
}

// CompleteCloudConfigs completes the names of YAML files.
func CompleteCloudConfigs(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	return []string{"yaml", "yml"}, cobra.ShellCompDirectiveFilterFileExt
}
