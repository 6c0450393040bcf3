package image

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	deploycmd "github.com/muster-edge/muster/cli/deploy"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/deploy/smoketest"
	"github.com/muster-edge/muster/internal/progress"
	"github.com/muster-edge/muster/p2p/token"
)

func newTryCommand() *cobra.Command {
	var flags deploycmd.Flags
	var timeout time.Duration
	var console bool
	c := &cobra.Command{
		Use: "try IMAGE", Args: cobra.ExactArgs(1),
		Short: "Smoke test an image in a virtual machine",
		Long: `Boot an image in a QEMU virtual machine and wait for it to pass its health check. On
failure, the cause and the last console lines are printed (exit code 1, or 3 on
timeout).

By default the machine forms a single-node site, with Kubernetes if the image includes
K3s. It is isolated from the network, so if --config requires more nodes, only the agent
is tested.

Requires root, QEMU, 2 GiB of memory and three times the image's size in TMPDIR. Without
KVM, or for another architecture, use --timeout 1h.`,
		Example: `  muster image try dir:build/root
  muster image try ocifile:muster-os.tar --config site.yaml --firmware bios`,
		ValidArgsFunction: cmdutil.CompleteOneReference,
		RunE: func(c *cobra.Command, args []string) error {
			return runSmokeTest(c, &flags, args[0], timeout, console)
		},
	}
	flags.Add(c)
	c.Flags().DurationVar(&timeout, "timeout", 15*time.Minute, "time to wait for the health check")
	c.Flags().BoolVar(&console, "console", false, "stream the console output")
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

func runSmokeTest(c *cobra.Command, f *deploycmd.Flags, reference string, timeout time.Duration, console bool) error {
	disk, cfg, err := f.Read(c, reference, config.ByDiskImage)
	if err != nil {
		return err
	}
	if disk.Options.Platform != "linux/amd64" && disk.Options.Platform != "linux/arm64" {
		return cmdutil.UsageError(fmt.Errorf("--platform %s: only images for linux/amd64 and linux/arm64 "+
			"can be booted", disk.Options.Platform))
	}
	if timeout <= 0 {
		return cmdutil.UsageError(errors.New("--timeout must be positive"))
	}
	if cfg == nil {
		t, err := token.Generate(token.Options{})
		if err != nil {
			return err
		}
		// A slow machine does not mean a bad image, so scale the health deadline with the timeout.
		disk.Config = fmt.Appendf(nil, standaloneConfig, t.Encode(), (timeout * 2 / 3).Round(time.Second))
		fmt.Fprintln(c.ErrOrStderr(), "no --config given; testing a single-node site, with Kubernetes if the "+
			"image includes K3s")
	} else if cfg.P2P.NetworkToken == "" && !cfg.IsStandalone() {
		return cmdutil.UsageError(errors.New(
			"the configuration has no p2p.network_token, so the agent cannot run the health check; add one, or " +
				"omit --config"))
	}
	progress := cmdutil.StartImageMeter(c, reference, &disk.Options)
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
		return cmdutil.OSError(cmdutil.WrapInterrupted(err, "the virtual machine was removed"))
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
		fmt.Fprintln(c.OutOrStdout(), "note: Kubernetes was not tested, because the configuration requires more "+
			"nodes")
	}
	started := map[deploy.Firmware]string{deploy.FirmwareBIOS: "BIOS", deploy.FirmwareUEFI: "UEFI"}[r.Firmware]
	return cmdutil.Printf(c, "health check passed after %s: %s, booted with %s: %s\n",
		progress.FormatDuration(r.Elapsed), cmdutil.ImageName(r.Identity.Version, r.Identity.ID), started, r.GoodReason)
}
