package os

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	deploycmd "github.com/muster-edge/muster/cli/deploy"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/deploy/installer"
	"github.com/muster-edge/muster/deploy/netboot"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/progress"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/upgrade/boot"
)

func newInstallCommand() *cobra.Command {
	var flags deploycmd.Flags
	var device string
	var confirm *cmdutil.Confirmation
	c := &cobra.Command{
		Use: "install [IMAGE] [--device DISK]", Args: cobra.MaximumNArgs(1), ValidArgsFunction: cmdutil.CompleteOneReference,
		Short: "Install an OS image on a disk of this machine",
		Long: `Install an OS image on a disk of this machine, erasing the disk. To confirm, you type
the disk's name. A disk that is in use is refused (exit code 4). The disk becomes
bootable only at the end; after an interruption, run the command again.

` + cmdutil.ReferenceForms + `

With --key or a cosign-key in the cloud-config, the image must be signed (exit code 4).

In the installer's live system, IMAGE defaults to the running image. Without --device,
the installation there is unattended: it selects a disk and reboots.`,
		Example: `  muster os install registry.example/os:v8 --device /dev/sda --config site.yaml
  muster os install ocifile:/media/muster-os.tar --device /dev/sda --config site.yaml --dry-run`,
		RunE: func(c *cobra.Command, args []string) error {
			source, live := cmdutil.OptionalArg(args), isLive()
			if unattended := device == "" && source == ""; live && unattended && !confirm.DryRun() {
				return autoInstall(c)
			}
			if device == "" || (source == "" && !live) {
				return cmdutil.MissingError(c, "IMAGE and --device")
			}
			o, cfg, err := flags.Read(c, source, config.ByDiskImage)
			if err != nil {
				return err
			}
			mayProceed := confirm.MayProceed(c)
			if live && mayProceed {
				if err := installer.Stop(c.Context()); err != nil {
					return err
				}
			}
			progress := cmdutil.StartMeter(c.Context(), c.ErrOrStderr())
			defer progress.Close()
			var log installer.Log
			i, netbootSource, err := newLocalInstaller(progress, io.MultiWriter(&log, c.ErrOrStderr()), &log)
			if err != nil {
				return err
			}
			if i.Sources = []installer.Source{installer.LocalSource}; netbootSource != nil && mayProceed {
				i.Sources = append(i.Sources, netbootSource)
			}
			slot := ""
			if source == "" {
				slot = installer.LiveSlotFile
			}
			o.Options.Progress = progress.ShowProgress
			changed := false
			result, err := i.InstallManually(c.Context(), deploy.InstallOptions{
				Device: device, Image: source, Slot: slot, Options: o.Options, Config: o.Config, Firmware: o.Firmware,
				Bundle: o.Bundle, ExtraCmdline: flags.Cmdline, Progress: progress.ShowProgress,
				Confirm: func(p deploy.Plan) (bool, error) {
					progress.Pause()
					printPlan(c.OutOrStdout(), p)
					ok, err := confirm.AskTyped(c, p.Device.Path)
					changed = ok
					return ok, err
				},
			}, cfg)
			progress.Close()
			if confirm.DryRun() && errors.Is(err, deploy.ErrDeclined) {
				return nil
			}
			if errors.As(err, new(*config.InvalidError)) {
				return cmdutil.UsageError(err)
			}
			if err != nil {
				state := "nothing was changed"
				if changed {
					state = device + " is not bootable. Run the same command to start again"
				}
				return cmdutil.OSError(cmdutil.WrapInterrupted(err, state))
			}
			return cmdutil.Printf(c, "%s: installed image %s; reboot from this disk to start it\n", device,
				cmdutil.ImageName(result.Identity.Version, result.Identity.ID))
		},
	}
	flags.Add(c)
	flags.AddBundle(c)
	c.Flags().StringVar(&device, "device", "", "whole disk to install on, such as /dev/sda or /dev/disk/by-id/…")
	cmdutil.Complete(c, "device", deploycmd.CompleteDisk)
	confirm = cmdutil.AddConfirmFlags(c)
	return c
}

// isLive reports whether this machine is running an installer's live system.
func isLive() bool {
	_, err := os.Stat(installer.LiveModeFile)
	return err == nil
}

// newLocalInstaller returns an installer for this machine's disks. In a PXE-booted live system, netbootSource fetches
// the configuration from the server. log is saved on the installed disk.
func newLocalInstaller(
	progress *cmdutil.Meter, out io.Writer, log *installer.Log,
) (i installer.Installer, netbootSource installer.Source, err error) {
	i = installer.Installer{
		Config: cmdutil.ConfigSources(nil), Choose: deploy.Choose, Candidates: deploy.Candidates,
		Progress: progress.ShowProgress, Out: out,
		Install: func(ctx context.Context, o deploy.InstallOptions) (deploy.Result, error) {
			defer progress.Pause()
			return deploy.Install(ctx, o)
		},
		Restart: func(ctx context.Context, off bool) error {
			if off {
				return restart.PowerOff(ctx)
			}
			return restart.RebootMachine(ctx)
		},
	}
	if !isLive() {
		return i, nil, nil
	}
	i.OEM, i.GrubEnvFile = "/oem", "/oem/grubenv"
	i.AddBootEntry = deploy.AddBootEntry
	receipt := "muster/" + netboot.ReceiptFile
	i.OEMFiles = func() map[string][]byte {
		files := map[string][]byte{"muster/install.log": log.Bytes()}
		if text, err := os.ReadFile(filepath.Join(i.OEM, receipt)); err == nil { // exists only after a PXE boot
			files[receipt] = text
		}
		return files
	}
	server, err := netboot.ServerURL()
	if err != nil || server == "" {
		return i, nil, err
	}
	self, err := netboot.LocalMachine()
	if err != nil {
		return i, nil, err
	}
	netbootSource = func(ctx context.Context) ([]byte, error) {
		file, err := netboot.FetchConfig(ctx, server, self)
		if err == nil {
			err = os.MkdirAll(filepath.Join(i.OEM, "muster"), 0o700)
		}
		if err == nil { // a manual installation needs the receipt too
			err = os.WriteFile(filepath.Join(i.OEM, receipt), self.Receipt(server), 0o600)
		}
		return file, err
	}
	i.OnWritten = func(ctx context.Context) error { return netboot.ReportWritten(ctx, server, self) }
	i.OnDeclined = func(ctx context.Context, cause string) error { return netboot.ReportDeclined(ctx, server, self, cause) }
	return i, netbootSource, nil
}

// autoInstall runs the unattended installer.
func autoInstall(c *cobra.Command) error {
	var log installer.Log
	screen := c.OutOrStdout()
	out := io.MultiWriter(&log, screen)
	if !cmdutil.IsTerminal(screen) {
		screen = boot.Consoles{}
		out = io.MultiWriter(&log, c.OutOrStdout(), screen)
	}
	progress := cmdutil.StartMeter(c.Context(), out)
	defer progress.Close()
	i, netbootSource, err := newLocalInstaller(progress, out, &log)
	if err != nil {
		return err
	}
	if i.Sources = []installer.Source{netbootSource}; netbootSource == nil { // a PXE boot uses only the server, which counts its installations
		i.Sources = []installer.Source{installer.LocalSource, i.PairingSource(screen)}
	}
	// Wait for udev to load the drivers. If it takes longer, no controller is named.
	_ = process.Run(c.Context(), "udevadm", "settle", "--timeout=60")
	i.Driverless, _ = host.DriverlessControllers("/")
	if err := i.Run(c.Context()); c.Context().Err() == nil {
		return err
	}
	return nil // stopped for a manual installation
}

func printPlan(w io.Writer, p deploy.Plan) {
	deploycmd.PrintDevice(w, p.Device)
	fmt.Fprintf(w, "Image %s will be installed with these partitions:\n", cmdutil.ImageName(p.Identity.Version, p.Identity.ID))
	for i, part := range p.Partitions {
		fmt.Fprintf(w, "  %d %-11s %-15s %s\n", i+1, part.Name, part.Label, progress.FormatBytes(part.Size))
	}
}
