package deploy

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/internal/progress"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

func newFlashCommand() *cobra.Command {
	var device, out, configName string
	var confirm *cmdutil.Confirmation
	c := &cobra.Command{
		Use: "flash DISK-IMAGE (--to DEVICE | --out FILE)", Args: cobra.MaximumNArgs(1),
		Short: "Write a disk image and a configuration to a device or file",
		Long: `Write the output of ` + "`muster deploy disk`" + ` (raw, xz, zstd or gzip) to a USB drive, SD
card, disk or file, optionally with another configuration. DISK-IMAGE is not modified,
so one image can serve many sites.

To confirm overwriting a device, you type its name. A device that is in use is refused
(exit code 4). The data is read back and verified, and the device becomes bootable only
at the end. Writing a file does not require root.`,
		Example: `  muster deploy flash muster-os-amd64.raw.zst --config site.yaml --to /dev/sdX
  muster fleet cloud-config shop-1 | sudo muster deploy flash disk.raw.xz --to /dev/sdX --config -
  muster deploy flash disk.raw --out berlin.raw --config berlin.yaml`,
		ValidArgsFunction: cobra.FixedCompletions(nil, cobra.ShellCompDirectiveDefault),
		RunE: func(c *cobra.Command, args []string) error {
			to := cmp.Or(device, out)
			if len(args) == 0 || to == "" {
				return cmdutil.MissingError(c, "DISK-IMAGE and one of --to and --out")
			}
			if err := checkFlashPaths(args[0], device, out); err != nil {
				return cmdutil.UsageError(err)
			}
			var configData []byte
			extra := ""
			if configName != "" {
				name, text, err := cmdutil.ReadConfig(c, configName)
				if err != nil {
					return err
				}
				cfg, err := cmdutil.PreviewConfig(c, name, text)
				if err != nil {
					return err
				}
				cmdutil.WarnForMethod(c, cfg, config.ByFlash)
				configData, extra = text, cfg.Install.ExtraCmdline
			}
			if confirm.DryRun() && out != "" {
				return cmdutil.Printf(c, "%s would be written to the file %s\n", args[0], to) // Flash confirms only devices
			}
			meter := cmdutil.StartMeter(c.Context(), c.ErrOrStderr())
			defer meter.Close()
			meter.Report("open "+args[0], 0, 0)
			state := to + " is unchanged"
			size, err := deploy.Flash(c.Context(), deploy.FlashOptions{
				Image: args[0], Target: to, Config: configData, ExtraCmdline: extra, Progress: meter.ShowProgress,
				Confirm: func(d deploy.Device) error {
					meter.Pause()
					PrintDevice(c.OutOrStdout(), d)
					if !d.Removable {
						fmt.Fprintln(c.OutOrStdout(), "  WARNING: this is not a removable device")
					}
					if proceed, err := confirm.AskTyped(c, d.Path); !proceed {
						return cmp.Or(err, deploy.ErrDeclined)
					}
					state = to + " is not bootable. Run the same command to start again"
					return nil
				},
			})
			meter.Close()
			if confirm.DryRun() && errors.Is(err, deploy.ErrDeclined) {
				return nil
			}
			if errors.Is(err, fs.ErrNotExist) {
				err = cmdutil.UsageError(err)
			}
			if err != nil {
				return cmdutil.OSError(cmdutil.WrapInterrupted(err, state))
			}
			return cmdutil.Printf(c, "%s: %s written and verified\n", to,
				progress.FormatBytes(size))
		},
	}
	c.Flags().StringVar(&device, "to", "", "whole device to overwrite, such as /dev/sdX or /dev/disk/by-id/…")
	c.Flags().StringVar(&out, "out", "", "file to write instead of a device; replaced atomically")
	c.MarkFlagsMutuallyExclusive("to", "out")
	cmdutil.Complete(c, "to", func(c *cobra.Command, args []string, text string) ([]string, cobra.ShellCompDirective) {
		disks, _ := CompleteDisk(c, args, text)
		return disks, cobra.ShellCompDirectiveDefault
	})
	c.Flags().StringVar(&configName, "config", "",
		"cloud-config that replaces the one in the disk image (\"-\" reads standard input)")
	confirm = cmdutil.AddConfirmFlags(c)
	return c
}

// checkFlashPaths detects an OS image in place of a disk image, and --to and --out in place of each other.
func checkFlashPaths(diskImage, device, out string) error {
	if _, err := image.Parse(diskImage); err == nil && strings.Contains(diskImage, ":") {
		return fmt.Errorf("%[1]s is not a disk image; build one with `muster deploy disk %[1]s --out disk.raw`", diskImage)
	}
	info, err := os.Stat(cmp.Or(device, out))
	isDevice := err == nil && info.Mode()&fs.ModeDevice != 0
	switch {
	case device != "" && !isDevice:
		return fmt.Errorf("--to %s: no such device; use --out to write a file", device)
	case out != "" && isDevice:
		return fmt.Errorf("--out %s is a device; use --to to overwrite it", out)
	}
	return nil
}

// PrintDevice describes a disk, and the data on it that will be lost.
func PrintDevice(w io.Writer, d deploy.Device) {
	fmt.Fprintf(w, "%s: %s", d.Path, progress.FormatBytes(d.Size))
	if d.Model != "" {
		fmt.Fprintf(w, ", %s", d.Model)
	}
	if d.Removable {
		fmt.Fprint(w, ", removable")
	}
	fmt.Fprintln(w)
	if len(d.Contents) == 0 {
		fmt.Fprintln(w, "  no known data found")
	}
	for _, what := range d.Contents {
		fmt.Fprintln(w, "  WILL BE LOST:", what)
	}
}

// CompleteDisk completes the names of this machine's whole disks.
func CompleteDisk(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	found, _ := os.ReadDir("/sys/block") // on error, offer no completions
	var disks []string
	for _, d := range found {
		if upgrade.IsWritableDisk(filepath.Join("/sys/block", d.Name())) {
			disks = append(disks, "/dev/"+d.Name())
		}
	}
	return disks, cobra.ShellCompDirectiveNoFileComp
}
