package deploy

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

func TestWithImage_SelectsAndVerifiesBundle(t *testing.T) {
	systemtest.Needs(t, "root")
	key, platforms := bundletest.NewKey(t), []string{"linux/amd64"}
	plain := "ocifile:" + bundletest.ImageLayout(t, platforms, "os")
	build := func(s bundletest.Spec) string {
		s.Images = []bundletest.Image{{Name: "web"}}
		return bundletest.Build(t, s).Ref()
	}
	full := build(bundletest.Spec{Version: "full", Platforms: platforms, System: plain, Key: key})
	app := build(bundletest.Spec{Version: "app", Platforms: platforms})
	for name, c := range map[string]struct {
		image, bundle, want string
		key                 []byte
		err                 error
	}{
		"a plain image":         {image: plain},
		"a bundle as the image": {image: full, key: key.Public, want: "full"},
		"a separate bundle":     {image: plain, bundle: app, want: "app"},
		"an unsigned bundle":    {image: full, bundle: app, key: key.Public, err: image.ErrUnsigned},
		"an image as a bundle":  {image: plain, bundle: plain, err: bundle.ErrNotBundle},
		"no OS image":           {image: app, err: image.ErrReference},
		"another platform":      {image: plain, bundle: build(bundletest.Spec{Platforms: []string{"linux/arm64"}}), err: image.ErrPlatform},
	} {
		r, err := withImage(t.Context(), c.image, c.bundle, image.Options{Key: c.key, Platform: platforms[0]},
			func(_ upgrade.Image, b bundleFile) (Result, error) { return Result{Bundle: b.version}, nil })
		require.ErrorIs(t, err, c.err, name)
		require.Equal(t, c.want, r.Bundle, name)
	}
}

func TestInstall_CopiesBundleFromISO(t *testing.T) {
	key, dir := bundletest.NewKey(t), t.TempDir()
	built := bundletest.Build(t, bundletest.Spec{
		Key: key, Images: []bundletest.Image{{Name: "web", Layers: []string{strings.Repeat("x", 2*mib)}}},
	})
	b, err := bundle.Open(t.Context(), built.Source(t), image.Options{})
	require.NoError(t, err)
	defer b.Close()
	o := DiskOptions{Out: filepath.Join(dir, "installer.iso")}
	o.bundle, err = pullBundle(t.Context(), b, image.DefaultPlatform())
	require.NoError(t, err)
	img := newFakeImage(t)
	_, err = makeISO(t.Context(), o, img, nil)
	require.NoError(t, err)
	runTool(t, "xorriso", "-osirrox", "on", "-indev", o.Out, "-extract", "/cOS", filepath.Join(dir, "cOS"))

	backing, slotSize := filepath.Join(dir, "disk"), upgrade.SlotSize(img.Bytes())
	r, err := Install(t.Context(), InstallOptions{
		Device: blockDevice(t, backing, minDiskSize(slotSize, Sizes{})+10*mib), Slot: filepath.Join(dir, "cOS/live.img"),
		Firmware: FirmwareBoth, Confirm: alwaysConfirm,
	})
	require.NoError(t, err)
	state := r.Partitions[partState]
	require.Greater(t, state.Size, minLayout(slotSize, Sizes{})[partState].Size+2*mib, "upgrades keep their space")

	installed := filepath.Join(dir, "installed.tar")
	runTool(t, "debugfs", "-R", "dump /"+bundle.MediaFile+" "+installed, extractPartition(t, backing, state))
	source, err := image.Parse("ocifile:" + installed)
	require.NoError(t, err)
	found, err := bundle.Open(t.Context(), source, image.Options{Key: key.Public})
	require.NoError(t, err)
	defer found.Close()
	require.Equal(t, built.Digest, found.Digest)
	require.NoError(t, found.Pull(t.Context(), found.Application.Blobs(image.DefaultPlatform())))
}
