package machine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/internal/cli/cmdutil"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/internal/config/datasource"
	"github.com/muster-edge/muster/internal/config/steps"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/internal/sanitize"
)

func newDatasourceCommand() *cobra.Command {
	return &cobra.Command{
		Use: "datasource", Args: cobra.NoArgs,
		Short: "Take the cloud-config of a medium that is labelled cidata (cos-setup-datasource.service does this)",
		Long: `Take the cloud-config of a CD, a stick or a small disk that is labelled cidata and
holds the files user-data and meta-data (cloud-init's NoCloud). It is kept in
` + datasource.Dir + `. Without such a medium nothing is done.

A machine does this at every start until it belongs to a site.`,
		RunE: func(c *cobra.Command, _ []string) error {
			src := stageSources(nil)
			src.Fetcher = nil // there is no network yet
			up, err := host.Uptime()
			if err != nil {
				return err
			}
			device := datasource.Find(c.Context(), up)
			if device == "" {
				return nil
			}
			return importDatasource(c.Context(), c.OutOrStdout(), device, datasource.Dir, src)
		},
	}
}

// importDatasource saves a NoCloud config drive to dir, which must be a directory of src, and runs the steps that this
// boot's stages missed.
func importDatasource(ctx context.Context, out io.Writer, device, dir string, src config.Sources) error {
	data, err := datasource.Read(device)
	if err != nil {
		return cmdutil.UsageError(err)
	}
	before, err := config.LoadStages(src)
	if err == nil {
		err = data.Save(dir)
	}
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "the cloud-config of %s is this machine's now, in %s\n", device, dir)
	if data.NetworkError != "" {
		fmt.Fprintf(out, "its network-config does not count: %s; write a file to /etc/systemd/network in stage initramfs\n",
			data.NetworkError)
	}
	after, err := config.LoadStages(src)
	if err != nil {
		return err
	}
	for _, stage := range []string{"initramfs", "fs"} {
		err = errors.Join(err, steps.Runner{Completed: before}.RunStage(ctx, stage, *after))
	}
	if len(data.Network) > 0 { // networkd may already have loaded the image's files
		if data, e := exec.CommandContext(ctx, "networkctl", "reload").CombinedOutput(); e != nil {
			fmt.Fprintf(out, "its network-config has no effect where systemd-networkd does not run: networkctl reload: %s\n",
				cmp.Or(sanitize.Line(string(data)), e.Error()))
		}
	}
	// Print problems here, on the console, because the agent would only log them.
	cfg, warnings, invalid := config.Load(ctx, src)
	if invalid != nil {
		return errors.Join(err, cmdutil.WrapInvalid(invalid))
	}
	for _, w := range warnings {
		fmt.Fprintln(out, "warning:", w)
	}
	return errors.Join(err, cmdutil.PrintOutcomes(out, "what it makes of this machine:", cfg))
}
