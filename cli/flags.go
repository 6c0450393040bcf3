package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/internal/imageref"
)

// sourceFlags are those of [cmdutil.AddSourceFlags] that only concern fetching an image.
const sourceFlags = "--cache --insecure --limit-rate --mirror"

// flagLimits lists the flags that a command would ignore with, or without, another input. An input in capitals is the
// command's argument. A row without a command applies to all.
var flagLimits = []struct{ command, flags, with, without string }{
	{flags: "--run-dir", with: "--site"},
	{flags: "--lose-volumes --lose-newer", with: "--cancel"},
	{command: "deploy libvirt", flags: "--config --keep-config --key --platform --timeout " + sourceFlags, with: "--down"},
	{command: "deploy libvirt", flags: "--disk --emulate --memory --no-wait --nodes --tpm --uefi", with: "--down"},
	{command: "fleet", flags: "--all --cached --output --search", with: "--listen"},
	{command: "fleet list", flags: "--all --cached --output --search", with: "--listen"},
	{command: "fleet remove", flags: "--confirm", without: "--erase"},
	{command: "login", flags: "--name", without: "FILE"},
	{command: "os install", flags: "--bundle --cmdline --config --firmware", without: "--device"},
	{command: "os install", flags: "--key --platform " + sourceFlags, without: "IMAGE"},
	{command: "os reset", flags: "--lose-volumes", with: "--erase"},
	{command: "os upgrade", flags: sourceFlags, with: "--arm"},
	{command: "snapshot restore", flags: "--identity", with: "--cancel"},
	{command: "ssh", flags: "--identity --login --ssh-option --tty", with: "--stdio"},
}

// checkFlagLimits returns a usage error if c was given a flag that it would ignore.
func checkFlagLimits(c *cobra.Command, args []string) error {
	isGiven := func(input string) bool {
		if name, isFlag := strings.CutPrefix(input, "--"); isFlag {
			return c.Flags().Changed(name) && c.Flag(name).Value.String() != "false"
		}
		return len(args) > 0
	}
	for _, l := range flagLimits {
		flags := strings.Fields(l.flags)
		i := slices.IndexFunc(flags, isGiven)
		isForCommand := l.command == "" || c.CommandPath() == c.Root().Name()+" "+l.command
		switch {
		case !isForCommand || i < 0:
		case l.with != "" && isGiven(l.with):
			return cmdutil.UsageError(fmt.Errorf("%s has no effect with %s; remove one of the two", flags[i], l.with))
		case l.without != "" && !isGiven(l.without):
			return cmdutil.UsageError(fmt.Errorf("%s has no effect without %s; add that, or remove %[1]s", flags[i], l.without))
		}
	}
	return nil
}

// warnOfRegistryFlags names the flags for a registry if all images of c are local. That is not an error, because a script
// may pass the flags with every image.
func warnOfRegistryFlags(c *cobra.Command, args []string) {
	if c.Flag("mirror") == nil || len(args) == 0 {
		return
	}
	images := []string{args[0]}
	if c.Flags().Changed("bundle") {
		images = append(images, c.Flag("bundle").Value.String())
	}
	for _, image := range images {
		if scheme, _, _ := imageref.Split(image); scheme == imageref.Registry {
			return
		}
	}
	for _, name := range []string{"insecure", "limit-rate", "mirror"} {
		if c.Flags().Changed(name) {
			cmdutil.Warnf(c, "--%s has no effect, because the image is not in a registry; you can remove it", name)
		}
	}
}
