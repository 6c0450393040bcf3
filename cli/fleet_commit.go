package cli

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/fleet"
)

// commitFlag makes `muster fleet apply` commit the directory.
const commitFlag = "commit"

// commitAround commits the files of a confirmed plan, calls apply, and commits what that has recorded.
func commitAround(c *cobra.Command, plan *fleet.Plan, message string, apply func() error) error {
	hasEdits, err := plan.Commit(c.Context(), message)
	if err != nil {
		return fmt.Errorf("commit the fleet directory: %w. No site was changed", err)
	}
	result := apply()
	_, dir, err := openDefaultDirectory()
	var hasRecords bool
	if err == nil {
		hasRecords, err = dir.CommitRecords(context.WithoutCancel(c.Context()), "Record the result of: "+message)
	}
	if err != nil {
		return errors.Join(result, fmt.Errorf("commit what this run has recorded: %w", err))
	}
	if hasEdits || hasRecords {
		fmt.Fprintf(c.ErrOrStderr(), "Committed %s. Push it.\n", dir.Path(""))
	}
	return result
}

// remindToCommit prints a sentence about a change to the fleet directory.
func remindToCommit(c *cobra.Command, format string, args ...any) {
	if !c.Flags().Changed(commitFlag) {
		format += " Commit it."
	}
	fmt.Fprintf(c.ErrOrStderr(), format+"\n", args...)
}
