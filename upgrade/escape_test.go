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

func TestWriteSlot_RemovesMountsOfOtherMachine(t *testing.T) {
	systemtest.Needs(t, "root")
	slot := filepath.Join(tempDir(t), "slot.img")
	var output []string
	o := SlotOptions{Size: testSlotSize, Progress: func(p image.Progress) { output = append(output, p.Step) }}
	require.NoError(t, WriteSlot(t.Context(), &copiedImage{fakeImage{version: "v1"}}, slot, o))
	require.Contains(t, output,
		"/etc/fstab: was written for another machine; Muster will adjust it: remove UUID=ABCD-1234 on /boot/efi")
	require.NoError(t, VerifySlot(t.Context(), slot), "the hashes match the slot's contents")
	require.NoError(t, WithSlot(slot, false, func(dir string) error {
		data, err := os.ReadFile(filepath.Join(dir, "etc/fstab"))
		require.Equal(t, "# UUID=ABCD-1234 /boot/efi vfat umask=0077 0 1\n", string(data))
		return err
	}))
}
