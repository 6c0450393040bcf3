package upgrade

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/image"
)

// escapingImage has a link that escapes the tree where the slot's metadata is written.
type escapingImage struct {
	fakeImage
	to string
}

func (l *escapingImage) Unpack(ctx context.Context, dir string, progress func(image.Progress)) error {
	if err := l.fakeImage.Unpack(ctx, dir, progress); err != nil {
		return err
	}
	return os.Symlink(l.to, filepath.Join(dir, "usr/lib/muster"))
}

func TestWriteSlot_LinkCannotEscapeImage(t *testing.T) {
	outside := t.TempDir()
	slot := filepath.Join(tempDir(t), "slot.img")
	err := WriteSlot(t.Context(), &escapingImage{fakeImage{version: "v1"}, outside}, slot,
		SlotOptions{Size: testSlotSize})
	require.Error(t, err)
	require.NoFileExists(t, slot)
	entries, err := os.ReadDir(outside)
	require.NoError(t, err)
	require.Empty(t, entries)
}

// copiedImage has another machine's fstab.
type copiedImage struct{ fakeImage }

func (c *copiedImage) Unpack(ctx context.Context, dir string, progress func(image.Progress)) error {
	if err := c.fakeImage.Unpack(ctx, dir, progress); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "etc/fstab"),
		[]byte("UUID=ABCD-1234 /boot/efi vfat umask=0077 0 1\n"), 0o644)
}

func TestWriteSlot_WritesImageUnmodified(t *testing.T) {
	systemtest.Needs(t, "root") // to see what mkfs and the kernel add
	img, tree := &copiedImage{fakeImage{version: "v1"}}, t.TempDir()
	require.NoError(t, img.Unpack(t.Context(), tree, func(image.Progress) {}))
	want, err := hashTree(t.Context(), tree, nil)
	require.NoError(t, err)

	slot := filepath.Join(tempDir(t), "slot.img")
	require.NoError(t, WriteSlot(t.Context(), img, slot, SlotOptions{Size: testSlotSize}))
	require.NoError(t, WithSlot(slot, false, func(dir string) error {
		got, err := hashTree(t.Context(), dir, nil)
		require.Equal(t, want, got)
		return err
	}))
}
