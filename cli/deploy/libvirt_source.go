package deploy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/deploy/libvirt"
	"github.com/muster-edge/muster/deploy/smoketest"
	"github.com/muster-edge/muster/node/staging"
	"github.com/muster-edge/muster/upgrade/image"
)

// libvirtSource is the argument of `muster deploy libvirt`: an OS image, or a medium.
type libvirtSource struct {
	// DiskOptions has the configuration and kernel arguments of the machines, also for a medium.
	deploy.DiskOptions
	medium   *deploy.Medium // nil for an OS image
	identity image.Identity
	// revision distinguishes media with the same image, whose bundles or partitions may differ. Hashing a disk takes long.
	revision string
}

// openSource validates the reference of an OS image, or reads a medium.
func (f libvirtFlags) openSource(c *cobra.Command, reference string) (s *libvirtSource, err error) {
	s = new(libvirtSource)
	info, statErr := os.Stat(reference)
	isFile := statErr == nil && info.Mode().IsRegular()
	looksLikeFile := slices.Contains([]string{".iso", ".raw", ".img"}, filepath.Ext(reference)) && !strings.Contains(reference, ":")
	switch {
	case statErr != nil && looksLikeFile: // otherwise it would be looked up on Docker Hub
		return nil, cmdutil.UsageError(statErr)
	case !isFile:
		s.DiskOptions, _, err = f.image.Read(c, reference, config.ByDiskImage)
		return s, err
	case c.Flags().Changed("key"):
		return nil, cmdutil.UsageError(errors.New("--key cannot verify a disk image or an ISO; give it to the command that builds the file"))
	}
	medium, err := deploy.OpenMedium(c.Context(), reference)
	s.medium, s.identity, s.ExtraCmdline = &medium, medium.Identity, medium.ExtraCmdline
	s.revision = fmt.Sprint(info.Size(), info.ModTime().UnixNano())
	return s, err
}

// plan sets the site's source and accelerator, and adapts the kernel arguments to that.
func (f libvirtFlags) plan(ctx context.Context, site *libvirt.Site, s *libvirtSource) error {
	if s.medium == nil {
		img, err := staging.Open(ctx, s.Image, s.Options)
		if err != nil {
			return err
		}
		s.identity = img.Identity()
		if err := img.Close(); err != nil {
			return err
		}
	}
	site.Source = libvirt.Source{Platform: s.identity.Platform, IsISO: s.medium != nil && s.medium.IsISO}
	site.CPUs = 2
	if site.Emulated = site.Emulated || !site.HasKVM(ctx); site.Emulated {
		s.ExtraCmdline = deploy.JoinCmdline(smoketest.EmulatedCmdline, s.ExtraCmdline)
	}
	if site.Emulated && runtime.NumCPU() < site.CPUs*f.nodes {
		site.CPUs = 1 // an emulated CPU spins on a lock while the host has descheduled its holder
	}
	site.Source.Content = []string{s.identity.ID, s.revision, string(s.Config), s.ExtraCmdline}
	return nil
}

// write creates the disk image or ISO of the machines, and checks what is in it.
func (s *libvirtSource) write(ctx context.Context, path string, keepsConfig bool) (err error) {
	if s.medium == nil {
		s.Out = path
		_, err = deploy.Disk(ctx, s.DiskOptions)
	} else {
		medium := *s.medium
		medium.Config, medium.ExtraCmdline = s.Config, s.ExtraCmdline
		err = medium.Copy(ctx, path, s.Progress)
	}
	if err != nil {
		return err
	}
	written, err := deploy.OpenMedium(ctx, path)
	switch {
	case err != nil:
		return err
	case written.Identity.ID != s.identity.ID:
		return errors.New("the source changed while it was read. Repeat the command")
	case !bytes.Equal(bytes.TrimSpace(written.Config), bytes.TrimSpace(s.Config)):
		return fmt.Errorf("write the configuration: %w", deploy.ErrReadBack)
	case keepsConfig:
		return nil
	}
	return written.WithImage(func(root string) error { return libvirt.CheckIsolated(root, written.ExtraCmdline) })
}
