// Package deploy implements `muster deploy`, which puts Muster on new machines. It needs Linux.
package deploy

import (
	"errors"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/deploy/installer"
	"github.com/muster-edge/muster/internal/progress"
	"github.com/muster-edge/muster/node/staging"
	"github.com/muster-edge/muster/upgrade/image"
)

// NewCommand returns `muster deploy`.
func NewCommand() *cobra.Command {
	parent := &cobra.Command{
		Use:   "deploy",
		Short: "Build boot media and provision machines",
		Long: `Build boot media from an OS image, or install it on other machines. To install it on
this machine, use ` + "`muster os install`" + `. To keep this machine's Linux, use
` + "`muster deploy join`" + `. To deploy an application, use ` + "`muster rollout start`" + `.

` + cmdutil.ReferenceForms + `

With --key or a cosign-key in the cloud-config, the image must be signed (exit code 4).`,
	}
	parent.AddCommand(newDiskCommand(), newFlashCommand(), newISOCommand(), newNetbootCommand(),
		newLibvirtCommand(), cmdutil.AllowRunDir(newJoinCommand()), cmdutil.AllowRunDir(newPairCommand()))
	return parent
}

// Flags selects an image, a configuration and a firmware type.
type Flags struct {
	// Cmdline holds the extra kernel arguments.
	Cmdline string

	config, firmware, bundle string
	options                  func() (image.Options, error)
}

// Add adds the flags to c, except for --bundle.
func (f *Flags) Add(c *cobra.Command) {
	f.addWithoutFirmware(c)
	c.Flags().StringVar(&f.firmware, "firmware", string(deploy.FirmwareBoth), "firmware to support: bios, uefi or both")
	cmdutil.CompleteChoices(c, "firmware", "bios", "uefi", "both")
}

func (f *Flags) addWithoutFirmware(c *cobra.Command) {
	f.options = cmdutil.AddSourceFlags(c)
	cmdutil.AddPlatformFlag(c)
	c.Flags().StringVar(&f.config, "config", "",
		"cloud-config to install as /oem/90_custom.yaml (\"-\" reads standard input)")
	c.Flags().StringVar(&f.Cmdline, "cmdline", "", "extra kernel arguments")
}

// AddBundle adds --bundle to c.
func (f *Flags) AddBundle(c *cobra.Command) {
	c.Flags().StringVar(&f.bundle, "bundle", "",
		"`BUNDLE` whose application a new site starts without a registry (default: IMAGE, if it is a bundle)")
	cmdutil.Complete(c, "bundle", cmdutil.CompleteReference)
}

// Read converts the flags and the configuration to disk options. reference is empty if the image is already present.
// All input is validated before anything is fetched or written.
func (f *Flags) Read(
	c *cobra.Command, reference string, method config.Method,
) (o deploy.DiskOptions, cfg *config.Config, err error) {
	o.Image, o.Bundle, o.ExtraCmdline = reference, f.bundle, f.Cmdline
	if f.bundle != "" && reference == "" {
		return o, nil, cmdutil.UsageError(errors.New("--bundle requires IMAGE"))
	}
	for _, ref := range []string{reference, f.bundle} {
		if _, err := image.Parse(ref); err != nil && ref != "" {
			return o, nil, cmdutil.UsageError(err)
		}
	}
	if o.Firmware, err = deploy.ParseFirmware(f.firmware); err != nil {
		return o, nil, cmdutil.UsageError(fmt.Errorf("--firmware: %w", err))
	}
	if o.Options, err = f.options(); err != nil || f.config == "" {
		return o, nil, err
	}
	name, text, err := cmdutil.ReadConfig(c, f.config)
	if err == nil {
		cfg, err = cmdutil.PreviewConfig(c, name, text)
	}
	if err != nil {
		return o, nil, err
	}
	cmdutil.WarnForMethod(c, cfg, method)
	err = setConfig(&o, text, cfg)
	return o, cfg, err
}

// setConfig puts a cloud-config on the disk, and applies its settings for images and installation.
func setConfig(o *deploy.DiskOptions, text []byte, cfg *config.Config) error {
	policy, err := staging.PolicyFromConfig(cfg, o.Options.Key == nil)
	if err != nil {
		return cmdutil.OSError(err)
	}
	policy.Apply(&o.Options)
	o.Config, o.Sizes = text, installer.PartitionSizes(cfg.Install.Partitions)
	o.ExtraCmdline = deploy.JoinCmdline(o.ExtraCmdline, cfg.Install.ExtraCmdline)
	return nil
}

func newDiskCommand() *cobra.Command {
	var flags Flags
	var size string
	c := &cobra.Command{
		Use: "disk IMAGE --out FILE", Args: cobra.MaximumNArgs(1), ValidArgsFunction: cmdutil.CompleteOneReference,
		Short: "Build a bootable raw disk image",
		Long: `Build a bootable raw disk image with the active, passive and recovery slots, for a
virtual machine or for ` + "`muster deploy flash`" + `. The last partition grows to fill the disk
on first boot. Requires root, and --privileged in a container.

` + cmdutil.ReferenceForms,
		Example: `  muster deploy disk registry.example/os:v8 --config site.yaml --out disk.raw
  muster deploy disk ocifile:muster-os.tar --config site.yaml --out disk.raw --size 20G`,
		RunE: func(c *cobra.Command, args []string) error {
			bytes, err := parseSize(size)
			if err != nil {
				return cmdutil.UsageError(fmt.Errorf("--size %w", err))
			}
			return flags.makeFile(c, args, config.ByDiskImage, func(o deploy.DiskOptions) (deploy.Result, error) {
				o.Size = bytes
				return deploy.Disk(c.Context(), o)
			})
		},
	}
	flags.Add(c)
	flags.AddBundle(c)
	addOutFlag(c)
	c.Flags().StringVar(&size, "size", "", "disk size, such as 8G or 6000M (default: the minimum)")
	return c
}

func newISOCommand() *cobra.Command {
	flags := Flags{firmware: string(deploy.FirmwareBoth)}
	c := &cobra.Command{
		Use: "iso IMAGE --out FILE", Args: cobra.MaximumNArgs(1), ValidArgsFunction: cmdutil.CompleteOneReference,
		Short: "Build a self-installing ISO image",
		Long: `Build an ISO image for a CD or USB drive. A machine that boots it (BIOS or UEFI)
installs the OS image and the configuration on its smallest suitable empty disk, then
reboots. If Muster is already installed, the machine boots from its disk instead.

The ISO contains the network token, so anyone who has it can join the site. Requires
root, xorriso and temporary space of twice the ISO's size next to FILE.

` + cmdutil.ReferenceForms,
		Example: `  muster deploy iso registry.example/os:v8 --config site.yaml --out installer.iso
  dd if=installer.iso of=/dev/sdX bs=4M conv=fsync status=progress`,
		RunE: func(c *cobra.Command, args []string) error {
			return flags.makeFile(c, args, config.ByInstaller, func(o deploy.DiskOptions) (deploy.Result, error) {
				return deploy.ISO(c.Context(), o)
			})
		},
	}
	flags.addWithoutFirmware(c)
	flags.AddBundle(c)
	addOutFlag(c)
	return c
}

// addOutFlag adds the flag that makeFile reads.
func addOutFlag(c *cobra.Command) {
	c.Flags().String("out", "", "file to write; replaced atomically")
}

// makeFile calls do to build a file from an image, shows its progress and prints the result.
func (f *Flags) makeFile(
	c *cobra.Command, args []string, method config.Method, do func(deploy.DiskOptions) (deploy.Result, error),
) error {
	reference, out := cmdutil.OptionalArg(args), c.Flag("out").Value.String()
	if reference == "" || out == "" {
		return cmdutil.MissingError(c, "IMAGE and --out")
	}
	o, _, err := f.Read(c, reference, method)
	if err != nil {
		return err
	}
	meter := cmdutil.StartImageMeter(c, reference, &o.Options)
	o.Out, o.Progress = out, meter.ShowProgress
	result, err := do(o)
	meter.Close()
	if err != nil {
		return cmdutil.OSError(cmdutil.WrapInterrupted(err, out+" is unchanged"))
	}
	contents := "image " + cmdutil.ImageName(result.Identity.Version, result.Identity.ID)
	if result.Bundle != "" {
		contents += ", bundle " + result.Bundle
	}
	return cmdutil.Printf(c, "%s: %s, %s\n", out, progress.FormatBytes(result.Size), contents)
}

// parseSize parses a size such as 8G, 6000M or a byte count. An empty string is 0.
func parseSize(s string) (int64, error) {
	if s == "" {
		return 0, nil
	}
	shift := map[byte]int{'K': 10, 'M': 20, 'G': 30, 'T': 40}[s[len(s)-1]]
	digits := s
	if shift > 0 {
		digits = s[:len(s)-1]
	}
	n, err := strconv.ParseUint(digits, 10, 64)
	if err != nil || n == 0 || n > (1<<50)>>shift {
		return 0, fmt.Errorf("%q: must be a number with the suffix K, M, G or T, such as 8G", s)
	}
	return int64(n << shift), nil
}
