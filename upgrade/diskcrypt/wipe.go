package diskcrypt

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/unlock"
)

// headerSize in bytes is what LUKS2 takes for its headers and key slots, as cryptsetup makes it. Without them nothing of
// what follows can be read again, whoever has a key.
const headerSize = 16 << 20

// PrepareReset has what is secret in /oem open without neighbours, until Wipe has ended or CancelReset is called: the
// machine leaves its site before.
func PrepareReset(oem string) error {
	k := newKeys(oem)
	key, err := os.ReadFile(k.cachedKeyPath())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return k.storeWithTPM(key, resetLockFile)
}

// CancelReset takes PrepareReset back.
func CancelReset(oem string) error {
	k := newKeys(oem)
	return unlock.Remove(k.path(resetLockFile))
}

// Wipe leaves an empty file system. What was encrypted before is so again with the next start, if the configuration still
// wants it. When it is cut off it can be done again. step is told each step that is on the disk.
//
// The secrets of /oem stay, and so does their key: the machine needs them to join its site anew. So the next file
// system has the same recovery key.
func Wipe(ctx context.Context, device, oem string, step func(name string)) error {
	p := New(device, "", oem)
	if boot.ProbeContent(device) == boot.Encrypted {
		if err := eraseKeyslots(device); err != nil {
			return fmt.Errorf("destroy the keys of %s: %w", device, err)
		}
		step("forget keys")
	}
	if err := makeFileSystem(ctx, p.run, device); err != nil {
		return err
	}
	step("make persistent")
	obsolete := []string{lockFile, recoveryFile, inProgressFile}
	if HasSecrets(oem) {
		obsolete = []string{resetLockFile, inProgressFile}
		if key, err := os.ReadFile(p.cachedKeyPath()); err == nil {
			if err := p.store(key, lockFile); err != nil { // of a new machine, which has no neighbours yet
				return fmt.Errorf("keep the key of the secrets: %w", err)
			}
			step("keep the key")
		}
	}
	for _, name := range obsolete { // the recovery key is overwritten as a lock is, for it holds the same key
		if err := unlock.Remove(p.path(name)); err != nil {
			return fmt.Errorf("forget what opened the disk: %w", err)
		}
	}
	return nil
}

// eraseKeyslots overwrites them. The first block says that there are some, and goes last.
func eraseKeyslots(device string) error {
	f, err := os.OpenFile(device, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close() // synced
	size, err := f.Seek(0, 2)
	if err != nil {
		return err
	}
	const first = 4096
	if _, err := f.WriteAt(make([]byte, min(size, headerSize)-first), first); err != nil {
		return err
	}
	if err := f.Sync(); err != nil {
		return err
	}
	if _, err := f.WriteAt(make([]byte, first), 0); err != nil {
		return err
	}
	return durable.Sync(device)
}
