package fleet

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/fleetutil"
	"github.com/muster-edge/muster/fleet"
)

// commitAround commits the files of a confirmed plan, calls apply, and commits what that has recorded.
func commitAround(c *cobra.Command, plan *fleet.Plan, message string, apply func() error) error {
	hasEdits, err := plan.Commit(c.Context(), message)
	if err != nil {
		return fmt.Errorf("commit the fleet directory: %w. No site was changed", err)
	}
	result := apply()
	_, dir, err := fleetutil.OpenDirectory()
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
