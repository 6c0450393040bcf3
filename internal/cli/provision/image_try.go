package provision

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/deploy/smoketest"
	"github.com/muster-edge/muster/internal/cli/cmdutil"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/internal/progress"
	"github.com/muster-edge/muster/p2p/token"
)

func newImageTryCommand() *cobra.Command {
	var flags deployFlags
	var timeout time.Duration
	var console bool
	c := &cobra.Command{
		Use: "try REF", Args: cobra.ExactArgs(1),
		Short: "Boot an image in a virtual machine until it proves good",
		Long: `Boot an image in a virtual machine, as a real one boots it: disk, boot loader, kernel,
services, agent. It ends when the agent there says that the image is good. If it will
never be, the last lines of the console are shown, and why (exit code 1; 3 is when the
time was over before anybody could tell).

Without --config the machine is a site by itself: one node, a token of its own, and
Kubernetes if the image has K3s. With --config it gets your configuration as it is. It
has a network card, and reaches nobody: your site does not hear of it. So if the site
waits for more machines, the image is good once the agent runs, and Kubernetes is not
tried; ` + "`minimum_nodes: 1`" + ` and one master have it tried, too.

It needs root, for loop devices and mounts, QEMU, and 2 GiB of memory. KVM is used where it
works; else the machine is emulated, as one for arm64 is on a PC. That takes minutes, and K3s
needs more than the usual time there (--timeout 1h). The disk is in the folder for temporary
files (TMPDIR) and takes three times the room of the image. Nothing of it is left.

REF is one of
` + cmdutil.ReferenceForms + `
When the configuration names a cosign-key, or --key does, an image without a valid
signature is refused (exit code 4).`,
		Example: `  muster image try dir:build/root
  muster image try ocifile:build/os/muster-os.tar --config site.yaml
  muster image try oci:registry.example/box:v7 --key cosign.pub --firmware bios
  muster image try ocifile:build/os-arm64/muster-os.tar --platform linux/arm64 --timeout 1h`,
		ValidArgsFunction: cmdutil.CompleteOneReference,
		RunE: func(c *cobra.Command, args []string) error {
			return flags.runSmokeTest(c, args[0], timeout, console)
		},
	}
	flags.add(c)
	c.Flags().DurationVar(&timeout, "timeout", 15*time.Minute, "how long the machine may run")
	c.Flags().BoolVar(&console, "console", false, "print all that the machine prints, as it comes")
	return c
}

// standaloneConfig configures a single-node site. A boot stage enables K3s if the image has it, by writing to
// /etc/muster, which overrides this file.
const standaloneConfig = `#cloud-config
p2p:
  network_token: %s
  minimum_nodes: 1
  disable_dht: true
k3s: {enabled: false}
upgrade:
  health_deadline: %s
stages:
  boot:
    - name: Kubernetes, if the image has K3s
      if: '[ -x /usr/bin/k3s ]'
      files:
        - path: /etc/muster/k3s.yaml
          permissions: 0600
          content: "#cloud-config\nk3s: {enabled: true}\n"
`

func (f *deployFlags) runSmokeTest(c *cobra.Command, reference string, timeout time.Duration, console bool) error {
	disk, cfg, err := f.read(c, reference)
	if err != nil {
		return err
	}
	if disk.Options.Platform != "linux/amd64" && disk.Options.Platform != "linux/arm64" {
		return cmdutil.UsageError(fmt.Errorf("--platform %s: only images for linux/amd64 and linux/arm64 "+
			"can be booted", disk.Options.Platform))
	}
	if timeout <= 0 {
		return cmdutil.UsageError(errors.New("--timeout: the machine needs some minutes"))
	}
	if cfg == nil {
		t, err := token.Generate(token.Options{})
		if err != nil {
			return err
		}
		// A slow machine does not mean a bad image, so scale the health deadline with the timeout.
		disk.Config = fmt.Appendf(nil, standaloneConfig, t.Encode(), (timeout * 2 / 3).Round(time.Second))
		fmt.Fprintln(c.ErrOrStderr(), "no --config: the machine is a site by itself, with Kubernetes if the image has K3s")
	} else if cfg.P2P.NetworkToken == "" && !cfg.IsStandalone() {
		return cmdutil.UsageError(errors.New(
			"the configuration has no p2p.network_token, so no agent would run that could say whether the image is good: " +
				"add one, or leave --config out"))
	}
	progress := startImageMeter(c, reference, &disk.Options)
	defer progress.Close()
	disk.Progress = progress.ShowProgress
	o := smoketest.Options{
		DiskOptions: disk, Standalone: cfg == nil || isStandalone(cfg), Timeout: timeout,
		Warn:    progress.Warn,
		OnStage: func(text string) { progress.Report(text, 0, 0) },
	}
	if console {
		o.OnConsoleLine = func(line string) { progress.Println("  | " + line) }
	}
	result, err := smoketest.Run(c.Context(), o)
	progress.Close()
	if err != nil {
		if !console {
			for _, line := range result.Tail {
				fmt.Fprintln(c.ErrOrStderr(), "  |", line)
			}
		}
		if errors.Is(err, smoketest.ErrTimeout) {
			return cmdutil.TimeoutError(err)
		}
		return cmdutil.OSError(cmdutil.WrapInterrupted(err, "nothing is left of the machine"))
	}
	return printSmokeTestResult(c, result)
}

// isStandalone reports whether a configuration forms a single-node site.
func isStandalone(cfg *config.Config) bool {
	foundsAlone := cfg.P2P.MinimumNodes == 1 && cfg.P2P.Masters() == 1 && !cfg.P2P.JoinOnly
	return cfg.IsStandalone() || foundsAlone
}

func printSmokeTestResult(c *cobra.Command, r smoketest.Result) error {
	for _, broken := range r.FailedUnits {
		fmt.Fprintln(c.OutOrStdout(), "note:", broken)
	}
	if r.Phase != api.PhaseRunning {
		fmt.Fprintln(c.OutOrStdout(), "note: the machine waits for others of its site, so Kubernetes was not tried")
	}
	started := map[deploy.Firmware]string{deploy.FirmwareBIOS: "BIOS", deploy.FirmwareUEFI: "UEFI"}[r.Firmware]
	return cmdutil.Printf(c, "good after %s: %s, started by %s: %s\n",
		progress.FormatDuration(r.Elapsed), cmdutil.ImageName(r.Identity.Version, r.Identity.ID), started, r.GoodReason)
}
