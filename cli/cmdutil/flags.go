package cmdutil

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
)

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

// NowUsage describes the --now flag of commands that start a rollout.
const NowUsage = "release everything that waits for the maintenance window or the end of a pause"

// TimeoutUsage describes the --timeout flag of commands that wait for the site to finish a change.
const TimeoutUsage = "how long to wait for completion; 0 returns immediately"

// DayDuration is a duration that may be given in days.
type DayDuration time.Duration

// Set implements [pflag.Value].
func (d *DayDuration) Set(text string) error {
	if count, whole := strings.CutSuffix(text, "d"); whole {
		n, err := strconv.ParseUint(count, 10, 16)
		*d = DayDuration(time.Duration(n) * 24 * time.Hour)
		return err
	}
	parsed, err := time.ParseDuration(text)
	*d = DayDuration(parsed)
	return err
}

// String implements [pflag.Value].
func (d *DayDuration) String() string {
	if day := DayDuration(24 * time.Hour); *d > 0 && *d%day == 0 {
		return fmt.Sprintf("%dd", *d/day)
	}
	return time.Duration(*d).String()
}

// Type implements [pflag.Value].
func (*DayDuration) Type() string { return "duration" }
