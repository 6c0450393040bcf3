package deploy

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/deploy/libvirt"
	"github.com/muster-edge/muster/internal/process"
)

// saveLogs saves the machines' consoles and a support bundle. It only warns of what it cannot get, which is normal for
// a broken site.
func (f libvirtFlags) saveLogs(c *cobra.Command, site libvirt.Site) {
	dir, err := f.makeLogDir()
	if err != nil {
		cmdutil.Warnf(c, "cannot save the logs: %v", err)
		return
	}
	fmt.Fprintf(c.ErrOrStderr(), "Saving the logs in %s.\n", dir)
	if err := site.SaveConsoles(context.WithoutCancel(c.Context()), dir); err != nil {
		cmdutil.Warnf(c, "cannot save every console: %v", err)
	}
	if err := saveSupportBundle(c.Context(), site.Name, filepath.Join(dir, "support.zip")); err != nil {
		cmdutil.Warnf(c, "cannot save a support bundle: %v", err)
	}
}

func (f libvirtFlags) makeLogDir() (string, error) {
	if f.logs == "" {
		return os.MkdirTemp("", "muster-"+f.name+"-logs-")
	}
	return f.logs, os.MkdirAll(f.logs, 0o755)
}

// saveSupportBundle runs `muster support` for a site.
func saveSupportBundle(ctx context.Context, site, file string) error {
	laptop, err := client.DefaultConfig()
	if err != nil {
		return err
	}
	if _, err := laptop.PinnedSite(site); err != nil {
		return errors.New("this computer has not logged in to the site")
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	return process.Run(ctx, self, "--site", site, "support", "--out", file)
}
