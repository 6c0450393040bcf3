package os

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/internal/sanitize"
)

// quarantine is a machine's own list of images that failed on it.
type quarantine interface {
	// List returns the IDs of the images.
	List(ctx context.Context) ([]string, error)
	// Release removes the image whose digest begins with prefix, and returns its ID, or "" if there is none.
	Release(ctx context.Context, prefix, reason string) (id string, err error)
}

// localQuarantine is this machine's quarantine. It is nil on platforms that cannot run a node.
var localQuarantine quarantine

func newUnquarantineCommand() *cobra.Command {
	var reason string
	c := cmdutil.AllowRemote(&cobra.Command{
		Use: "unquarantine DIGEST", Args: cobra.ExactArgs(1), ValidArgsFunction: completeQuarantined,
		Short: "Allow a quarantined image to be installed again",
		Long: `Allow a quarantined image to be installed again. DIGEST may be abbreviated.

An image that fails its health check is quarantined on the machine that tried it and,
during a rollout, for all nodes of the same hardware model. To lift a machine's
quarantine, run this command on that machine as root. To lift the site-wide quarantine,
run it on a master or with --site.`,
		Example: `  muster os unquarantine sha256:5e0c12ab34cd --reason "the switch was down"
  muster --site berlin os unquarantine sha256:5e0c12ab34cd`,
		RunE: func(c *cobra.Command, args []string) error { return unquarantine(c, args[0], reason) },
	})
	c.Flags().StringVar(&reason, "reason", "no reason given", "reason to record in this machine's upgrade history")
	cmdutil.Complete(c, "reason", cobra.NoFileCompletions)
	return c
}

// unquarantine releases an image from this machine's quarantine, unless a remote site is selected, and then from the
// site's quarantine. It succeeds if the image was in either. The agent authorises the second step.
func unquarantine(c *cobra.Command, digest, reason string) error {
	var localID string
	site, _ := cmdutil.Target(c)
	isLocal := site == "" && localQuarantine != nil
	if isLocal {
		var err error
		if localID, err = localQuarantine.Release(c.Context(), digest, reason); err != nil {
			return err
		}
	}
	if localID != "" {
		fmt.Fprintf(c.OutOrStdout(), "%s is no longer quarantined on this machine\n", cmdutil.ImageName("", localID))
	}
	digest = cmp.Or(localID, digest)
	_, err := cmdutil.Call(c, api.ChangeRollout, api.RolloutRequest{Action: api.RolloutUnquarantine, Digest: digest})
	exit, _ := errors.AsType[*api.ExitError](err)
	notQuarantined := exit != nil && exit.Code == api.ExitUsage
	switch {
	case err == nil:
		fmt.Fprintln(c.ErrOrStderr(), "note: other nodes on which the image failed keep their own quarantine; "+
			"run this command on each of them")
		return cmdutil.Printf(c, "%s is no longer quarantined in the site\n", cmdutil.ImageName("", digest))
	case localID == "" && isLocal:
		return fmt.Errorf("the image is not quarantined on this machine, and the request to the site failed: %w", err)
	case localID == "":
		return err
	case !notQuarantined:
		fmt.Fprintln(c.ErrOrStderr(), "note: any site-wide quarantine of the image was not lifted:",
			sanitize.Line(err.Error()))
	}
	return nil
}

// completeQuarantined completes the ID of an image that is quarantined on this machine.
func completeQuarantined(c *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	var ids []string
	if len(args) == 0 && localQuarantine != nil {
		ids, _ = localQuarantine.List(c.Context()) // on error, offer no completions
	}
	return ids, cobra.ShellCompDirectiveNoFileComp
}
