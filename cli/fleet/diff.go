package fleet

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fleetutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
)

func newDiffCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "diff [SELECTOR]", Args: cobra.MaximumNArgs(1),
		Short: "Compare the fleet directory with a Git revision, or with the sites",
		Long: `Validate the fleet directory, $` + client.SitesEnv + `, and show what it changes. This is safe
on a branch that nobody has reviewed: it decrypts nothing and sends no
configuration. Changes that can weaken security, or cannot be undone, start with "!".

With --from, compare with a Git revision, and list every changed file. Use that for
a review. It needs no key and no network.
Otherwise, ask the sites which files they have, which needs a viewer's key.
` + "`muster fleet apply --dry-run`" + ` also shows what restarts, and sends no secret.

A site's cloud-config is merged from these files, in this order:

  base.yaml
  labels/KEY=VALUE.yaml   for each of the site's labels in ` + fleet.InventoryFile + `
  sites/NAME.yaml

They merge as a node's files do: maps merge, lists are joined, and other values
replace. A chart's values merge as with ` + "`helm -f a -f b`" + `. Each file may have an
encrypted twin that ends in .sops.yaml.

Exit codes: 0 the files are valid and, without --from, all sites match; 1 a change
has failed at a site; 2 invalid file; 3 a site differs, has drift, is not finished
or was not reached.`,
		Example: `  muster fleet diff --from origin/main
  muster fleet diff ring=0 -o json`,
	}
	output := cmdutil.AddOutputFlag(c)
	from := c.Flags().String("from", "", "compare with this Git `REVISION`, and call no site")
	c.RunE = func(c *cobra.Command, args []string) error {
		cfg, dir, err := fleetutil.OpenDirectory()
		if err != nil {
			return err
		}
		selector := fleet.All
		if len(args) > 0 {
			selector = args[0]
		}
		sites, err := dir.Select(selector)
		if err != nil {
			return err
		}
		desired, err := dir.Stored(sites...)
		if err != nil {
			return err
		}
		warnAboutFiles(c, desired)
		if c.Flags().Changed("from") { // even if it is empty, as from an unset shell variable
			return diffWithRevision(c, *output, dir, desired, *from)
		}
		diffs, err := dir.CompareDigests(c.Context(), fleet.Masters(cfg), desired)
		if err != nil {
			return cmdutil.WrapInterrupted(err, "nothing was changed")
		}
		if err := cmdutil.Print(c, *output, diffs, fleet.WriteComparison); err != nil {
			return err
		}
		return exitWith(fleet.ExitCodeOf(diffs), "")
	}
	return c
}

func diffWithRevision(
	c *cobra.Command, output cmdutil.Format, dir *fleet.Directory, desired []fleet.Desired, revision string,
) error {
	old, err := dir.At(c.Context(), revision)
	if err != nil {
		return err
	}
	files, err := dir.FilesChangedSince(c.Context(), revision)
	if err != nil {
		return err
	}
	diffs := dir.ChangesSince(old, desired)
	changedSites := len(diffs)
	if len(files) > 0 {
		diffs = slices.Insert(diffs, 0, fleet.SiteDiff{Changes: files})
	}
	return cmdutil.Print(c, output, diffs, func(w io.Writer, diffs []fleet.SiteDiff) error {
		err := fleet.WriteChanges(w, diffs)
		_, totalErr := fmt.Fprintf(w, "Sites: %d in total, %d changed.\n", len(desired), changedSites)
		return errors.Join(err, totalErr)
	})
}
