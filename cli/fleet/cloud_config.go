package fleet

import (
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fleetutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
)

// flashFromPipe is the usual reader of `muster fleet cloud-config`. Only it runs as root, so root needs no admin's key.
const flashFromPipe = "sudo muster deploy flash DISK-IMAGE --to /dev/sdX --config -"

func newCloudConfigCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "cloud-config NAME", Args: cobra.ExactArgs(1),
		Short: "Print the cloud-config for a site's first machines, a spare or a rebuild",
		Long: `Print the cloud-config for a new machine of a site, from the fleet directory. It has
the site's current token, so pipe it to the command that needs it. It has none of the
masters' secrets. If the site does not respond, the token comes from the directory.

Once the site is accepted, the machine is a spare, which only joins after an approval.
--admit gives that in advance; omit it for a spare that goes on a shelf.
First remove the dead machine, with ` + "`muster --site NAME node remove NODE`" + `.

If no machine is left, use --rebuild, and then accept and apply the site again. It is a
new cluster with empty volumes: the application must restore its own backup, and you
need a new kubeconfig.`,
		Example: `  muster fleet cloud-config shop-1 | ` + flashFromPipe + `
  muster fleet cloud-config shop-1 --admit 7d --out spare.yaml    # for a factory`,
	}
	var admit cmdutil.DayDuration
	out := c.Flags().String("out", "-", "`FILE` to create, or - for standard output")
	rebuild := c.Flags().Bool("rebuild", false, "bootstrap a new cluster, in place of all the site's machines")
	c.Flags().Var(&admit, "admit", "admit one more machine on the site's LAN for this long, at most 90d")
	c.MarkFlagsMutuallyExclusive("admit", "rebuild")
	c.RunE = func(c *cobra.Command, args []string) error {
		cfg, err := client.DefaultConfig()
		if err != nil {
			return err
		}
		switch _, err := os.Lstat(*out); {
		case *out == "" || admit < 0:
			return cmdutil.UsageError(errors.New("--out cannot be empty, and --admit cannot be negative"))
		case !c.Flags().Changed("out") && cmdutil.IsTerminal(c.OutOrStdout()):
			return cmdutil.UsageError(errors.New("the output has the site's token; pipe it to `" + flashFromPipe + "`"))
		case *out == "-":
		case fleet.IsInside(*out, cfg.SitesDir()):
			return cmdutil.UsageError(fmt.Errorf("--out must be outside %s, because the file has the token", cfg.SitesDir()))
		case err == nil:
			return cmdutil.RefusedError(fmt.Errorf("%s already exists; remove it or choose another name", *out))
		}
		site, err := cfg.Site(args[0])
		if err != nil {
			return cmdutil.UsageError(err)
		}
		if site.ID == "" && admit > 0 {
			return cmdutil.UsageError(fmt.Errorf("--admit is for a spare, but %s has not been accepted yet", site.Name))
		}
		text, err := installationFile(c, cfg, site, *rebuild)
		if err != nil {
			return err
		}
		if *out == "-" {
			err = cmdutil.Printf(c, "%s", text)
		} else if err = cmdutil.CreatePrivateFile(*out, string(text)); err == nil {
			fmt.Fprintf(c.ErrOrStderr(), "Wrote %s. Delete it once the machine is installed.\n", *out)
		}
		switch {
		case err != nil:
			return err
		case *rebuild, site.ID == "":
			fmt.Fprintf(c.ErrOrStderr(),
				"Once the machines run, use `muster fleet accept %s` and `muster fleet apply %[1]s`.\n", args[0])
		case admit > 0:
			return admitSpare(c, args[0], time.Duration(admit))
		default:
			fmt.Fprintf(c.ErrOrStderr(), "Unless you have changed p2p.join, the machine needs an approval. "+
				"When it is sent to the site, run `muster --site %s node approve --lan 1 --for 7d`.\n", args[0])
		}
		return nil
	}
	return c
}

// installationFile prefers the token that the site reports, because somebody may have rotated it without the directory.
func installationFile(c *cobra.Command, cfg client.Config, site api.Site, rebuild bool) ([]byte, error) {
	name := site.Name
	dir, err := fleet.OpenDirectory(cfg)
	if err != nil {
		return nil, err
	}
	desired, err := dir.Render(c.Context(), site)
	if err != nil {
		return nil, err
	}
	isNew := site.ID == "" // it may not have formed yet
	own, err := dir.FetchToken(c.Context(), fleet.Masters(cfg), desired[0])
	isOffline := errors.Is(err, api.ErrNoAgent) && c.Context().Err() == nil
	if isOffline && !rebuild {
		cmdutil.Warnf(c, "%s does not respond. A spare only joins, so use --rebuild if none of its machines is left.", name)
	}
	if rebuild && !isNew && err == nil {
		cmdutil.Warnf(c, "%s is still running, and a rebuild keeps none of its volumes. Back up the application, and "+
			"power off the old machines before the new ones start.", name)
	}
	if isOffline || isNew {
		own, err = dir.OfflineToken(desired[0], rebuild)
	}
	if err != nil {
		return nil, fmt.Errorf("get the token of %s: %w", name, err)
	}
	if rebuild || isNew {
		if err := fleet.RecordRelays(cfg, name, desired[0].Text); err != nil {
			return nil, err
		}
	}
	fleetutil.SendSites(c, cfg, name)
	return desired[0].InstallationFile(own, rebuild || isNew)
}

func admitSpare(c *cobra.Command, site string, lifetime time.Duration) error {
	req := api.ApprovalRequest{Machines: 1, Add: true, Hours: int((lifetime + time.Hour - 1) / time.Hour)}
	approval, err := api.Call(c.Context(), cmdutil.SiteClient(c, site, ""), api.ApproveNode, req)
	if err == nil {
		fmt.Fprintf(c.ErrOrStderr(), "%s\nOnce the machine has joined, run `muster fleet accept %s`.\n", approval, site)
		return nil
	}
	err = fmt.Errorf("the cloud-config is valid, but the machine is not admitted yet: %w. Run "+
		"`muster --site %s node approve --lan 1` later", err, site)
	if errors.Is(err, api.ErrNoAgent) {
		return cmdutil.TimeoutError(err)
	}
	return err
}
