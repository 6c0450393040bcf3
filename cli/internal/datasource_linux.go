package internal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/datasource"
	"github.com/muster-edge/muster/config/steps"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/internal/sanitize"
)

func newDatasourceCommand() *cobra.Command {
	return &cobra.Command{
		Use: "datasource", Args: cobra.NoArgs,
		Short: "Import the cloud-config from a NoCloud config drive",
		Long: `Import the cloud-config from a cloud-init NoCloud drive (labelled cidata, with the files
user-data and meta-data), if there is one, into ` + datasource.Dir + `.

cos-setup-datasource.service runs this at every boot until the machine has joined a
site. A machine that has a token takes only the hostname and network-config, unless it
sets install.trust_config_drive.`,
		RunE: func(c *cobra.Command, _ []string) error {
			src := machine.StageSources(nil)
			src.Fetcher = nil // there is no network yet
			up, err := host.Uptime()
			if err != nil {
				return err
			}
			device := datasource.Find(c.Context(), up)
			if device == "" {
				return nil
			}
			runner := steps.Runner{Managed: true, OutputFile: machine.NewConfigStore(c).StepOutputFile()}
			return importDatasource(c.Context(), c.OutOrStdout(), device, datasource.Dir, src, runner)
		},
	}
}

// importDatasource saves a NoCloud config drive to dir, which must be a directory of src, and runs the steps that this
// boot's stages missed.
func importDatasource(
	ctx context.Context, out io.Writer, device, dir string, src config.Sources, runner steps.Runner,
) error {
	data, err := datasource.Read(device)
	if err == nil {
		data, err = data.Restrict(ctx, src, dir)
	}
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
	fmt.Fprintf(out, "imported the cloud-config from %s into %s\n", device, dir)
	if data.UserData == nil {
		fmt.Fprintln(out, "warning: only the hostname and network-config apply, because this machine has a token "+
			"and does not set install.trust_config_drive")
	}
	if data.NetworkError != "" {
		fmt.Fprintf(out, "warning: network-config is ignored: %s; write a file to /etc/systemd/network in the "+
			"initramfs stage instead\n",
			data.NetworkError)
	}
	after, err := config.LoadStages(src)
	if err != nil {
		return err
	}
	runner.Completed = before
	for _, stage := range []string{"initramfs", "fs"} {
		err = errors.Join(err, runner.RunStage(ctx, stage, *after))
	}
	if len(data.Network) > 0 { // networkd may already have loaded the image's files
		if data, e := exec.CommandContext(ctx, "networkctl", "reload").CombinedOutput(); e != nil {
			fmt.Fprintf(out, "warning: network-config requires systemd-networkd: networkctl reload: %s\n",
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
	return errors.Join(err, cmdutil.PrintOutcomes(out, "resulting machine:", cfg))
}
