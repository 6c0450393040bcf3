//go:build linux

package cli

import (
	"archive/tar"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

// newRolloutStickCommand is what the agent asks, as a process of its own, when somebody has plugged in a stick.
func newRolloutStickCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "stick", Args: cobra.NoArgs, Hidden: true,
		Short: "Copy the image on a stick to where other machines of the site can have it, and print what it is",
	}
	output(c)
	options := sourceFlags(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		o, err := options()
		if err != nil {
			return err
		}
		policy, err := machinePolicy(c, nil, true)
		if err != nil {
			return err
		}
		policy.complete(&o)
		_, boot, err := slots()
		if err != nil {
			return err
		}
		o.Cache, o.KeepFree = upgradeCache, upgradeLeaves
		var found rollout.Image
		for _, stick := range upgrade.Sticks() {
			// A disk that cannot be mounted, or is in use, holds no image for this site.
			_ = stick.Mount(func(dir string) error {
				var problem error
				found, problem = keepNewest(c, dir, boot.Image, o)
				err = cmp.Or(err, problem)
				return nil
			})
			if found.Digest != "" {
				return api.WriteJSON(c.OutOrStdout(), found)
			}
		}
		if err != nil {
			return osError(err)
		}
		return api.WriteJSON(c.OutOrStdout(), found)
	}
	return c
}

// keepNewest keeps the image that was last written to a folder, of those that the site can have, unless this machine runs
// it. Other archives are nobody's business. If there is no image, the error is what is wrong with the newest one.
func keepNewest(c *cobra.Command, dir, runs string, o image.Options) (found rollout.Image, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return found, err
	}
	var files []fs.FileInfo
	for _, e := range entries {
		if info, err := e.Info(); err == nil && info.Mode().IsRegular() && strings.HasSuffix(e.Name(), ".tar") {
			files = append(files, info)
		}
	}
	slices.SortFunc(files, func(a, b fs.FileInfo) int {
		return cmp.Or(b.ModTime().Compare(a.ModTime()), cmp.Compare(b.Name(), a.Name()))
	})
	for _, f := range files {
		found, problem := keepArchive(c, filepath.Join(dir, f.Name()), runs, o)
		if problem == nil {
			return found, nil
		}
		isNone := func(is error) bool { return errors.Is(problem, is) }
		if !slices.ContainsFunc([]error{image.ErrNotFound, image.ErrMalformed, image.ErrTooLarge}, isNone) {
			err = cmp.Or(err, problem)
		}
	}
	return found, err
}

// keepArchive keeps the image in a file. The zero value: this machine runs it.
func keepArchive(c *cobra.Command, path, runs string, o image.Options) (found rollout.Image, err error) {
	f, err := os.Open(path)
	if err != nil {
		return found, err
	}
	defer f.Close()
	// A compressed archive has to be unpacked before anybody knows who signed it, and could fill the disk.
	if _, err := tar.NewReader(f).Next(); err != nil {
		return found, fmt.Errorf("%s: %w: it is no plain tar", path, image.ErrMalformed)
	}
	source, err := image.Parse("ocifile:" + path)
	if err != nil {
		return found, err
	}
	img, err := source.Open(c.Context(), o)
	if err != nil {
		return found, err
	}
	digest, platforms := img.Platforms()
	id := img.Identity()
	if err := img.Close(); err != nil || id.ID == runs {
		return found, err
	}
	kept, err := source.Keep(c.Context(), o)
	if err != nil {
		return found, err
	}
	return rollout.Image{
		Digest: digest, Platforms: platforms, Version: cmp.Or(id.Version, filepath.Base(path)), Source: kept.String(),
	}, nil
}
