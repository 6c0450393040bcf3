package image

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/boot"
)

// newInitrdCommand returns `muster image initrd`.
func newInitrdCommand() *cobra.Command {
	var o boot.InitrdOptions
	var out string
	c := &cobra.Command{
		Use:   "initrd --root DIR --out FILE",
		Short: "Build the initramfs for a root file system",
		Long: `Build a reproducible initramfs with CPU microcode, muster-init, the kernel modules for disks
and watchdogs, and those named in /usr/lib/muster/initrd-modules. An OS image must have it
at /boot/initrd.`,
		Example: "  muster image initrd --root build/root --out build/root/boot/initrd",
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if o.Root == "" || out == "" {
				return cmdutil.MissingError(c, "--root and --out")
			}
			if o.Init == "" {
				self, err := os.Executable()
				if err != nil {
					return err
				}
				o.Init = filepath.Join(filepath.Dir(self), "muster-init")
			}
			if _, err := os.Stat(o.Init); err != nil {
				return cmdutil.UsageError(fmt.Errorf("find muster-init: %w; specify its path with --init", err))
			}
			return durable.Write(out, 0o644, func(file io.Writer) error {
				w := bufio.NewWriter(file)
				return errors.Join(boot.WriteInitrd(w, o), w.Flush())
			})
		},
	}
	c.Flags().StringVar(&o.Root, "root", "", "directory with the root file system, including usr/lib/modules")
	c.Flags().StringVar(&out, "out", "", "file to write")
	cmdutil.Complete(c, "root", cmdutil.CompleteDirs)
	c.Flags().StringVar(&o.Init, "init", "", "path of muster-init (default: next to this binary)")
	c.Flags().StringVar(&o.Kernel, "kernel", "", "kernel version (default: the only one in --root)")
	return c
}
