package diskcrypt

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/boot"
)

// eraseFile turns the next reset into an [Erase]. It is in [boot.UnlockDir], which a locked machine can read.
const eraseFile = "erase"

func erasePath(oem string) string { return filepath.Join(oem, boot.UnlockDir, eraseFile) }

// IsEraseRequested reports whether the next reset must call [Erase] instead of [Wipe].
func IsEraseRequested(oem string) bool {
	_, err := os.Stat(erasePath(oem))
	return err == nil
}

// SetEraseRequested sets the result of [IsEraseRequested].
func SetEraseRequested(oem string, requested bool) error {
	switch {
	case requested == IsEraseRequested(oem):
		return nil
	case !requested:
		return removeDurably(erasePath(oem))
	}
	if _, err := durable.WriteIfChanged(erasePath(oem), nil, 0o600); err != nil {
		return err
	}
	return durable.Sync(oem)
}

// Erase is like [Wipe], for a machine that leaves its owner. It also deletes the configuration and every key in COS_OEM,
// and overwrites all that was not encrypted. An interrupted Erase can be repeated.
func Erase(ctx context.Context, device, oem string, step func(name string)) error {
	if err := eraseOEM(oem); err != nil { // first, because overwriting a large disk takes long
		return fmt.Errorf("erase COS_OEM: %w", err)
	}
	step("erase oem")
	if boot.ProbeContent(device) != boot.Encrypted {
		if err := zeroDevice(ctx, device); err != nil {
			return fmt.Errorf("overwrite %s: %w", device, err)
		}
		step("overwrite persistent")
	}
	if err := Wipe(ctx, device, oem, step); err != nil {
		return err
	}
	return SetEraseRequested(oem, false)
}

func eraseOEM(oem string) error {
	if HasSecrets(oem) { // oem may show only the encrypted directory
		device, err := backingDevice(oem)
		if err != nil {
			return err
		}
		if err := unix.Unmount(oem, unix.MNT_DETACH); err != nil {
			return err
		}
		if err := unix.Mount(device, oem, "ext4", unix.MS_NOATIME, ""); err != nil {
			return err
		}
	}
	err := errors.Join(
		removeAllExcept(oem, boot.EnvironmentFile, boot.UnlockDir, "lost+found"),
		removeAllExcept(filepath.Join(oem, "lost+found")),
		removeAllExcept(filepath.Join(oem, boot.UnlockDir), eraseFile),
		boot.SyncFS(oem), // which frees the blocks
	)
	if err != nil {
		return err
	}
	if err := NewSecrets(oem).zeroFreeSpace(); err != nil {
		return err
	}
	return boot.SyncFS(oem)
}

func removeAllExcept(dir string, kept ...string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		if !slices.Contains(kept, e.Name()) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	return err
}

// zeroDevice overwrites a block device. It fails if the device is mounted.
func zeroDevice(ctx context.Context, device string) error {
	f, err := os.OpenFile(device, os.O_WRONLY|os.O_EXCL|unix.O_DSYNC, 0)
	if err != nil {
		return err
	}
	defer f.Close() // every write is synced
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	const chunkSize = 16 << 20
	zeros := make([]byte, chunkSize)
	for offset := int64(0); offset < size && ctx.Err() == nil; offset += chunkSize {
		if _, err := f.WriteAt(zeros[:min(chunkSize, size-offset)], offset); err != nil {
			return err
		}
	}
	return ctx.Err()
}
