package machine

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
)

// rebootRequestTimeout is how long the agent has to record a reboot request.
const rebootRequestTimeout = 10 * time.Second

// RequestReboot requests a coordinated reboot at the end of a command. If no agent is running, it reboots without
// coordination, because the command may be repairing the agent.
func RequestReboot(c *cobra.Command, force bool) error {
	ctx, cancel := context.WithTimeout(c.Context(), rebootRequestTimeout)
	defer cancel()
	state, err := api.Call(ctx, cmdutil.Client(c), api.Reboot, api.RebootRequest{Force: force})
	switch {
	case errors.Is(err, api.ErrNoAgent):
		fmt.Fprintf(c.ErrOrStderr(), "warning: rebooting without coordinating with the site: %v\n", err)
		return Reboot(c.Context())
	case err != nil:
		return fmt.Errorf("the change is complete, but the reboot request failed: %w; run `muster node reboot`", err)
	case !state.Requested:
		return Reboot(c.Context())
	}
	fmt.Fprintln(c.ErrOrStderr(), cmdutil.DescribeReboot(state, false))
	return nil
}
