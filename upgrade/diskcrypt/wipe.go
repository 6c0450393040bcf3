package diskcrypt

import (
	"context"
	"fmt"
	"os"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/unlock"
)

// HeaderSize is cryptsetup's default size of the LUKS2 headers and key slots, in bytes. Without them, no key can
// decrypt the data.
const HeaderSize = 16 << 20

// Wipe replaces the partition's contents with an empty file system. The next boot encrypts it again if the
// configuration requests that. An interrupted Wipe can be repeated. step is called after each durable step.
//
// The secrets of /oem and their key are kept, because the machine needs them to rejoin its site. The next file system
// therefore has the same recovery key.
func Wipe(ctx context.Context, device, oem string, step func(name string)) error {
	p := New(device, "", oem)
	if boot.ProbeContent(device) == boot.Encrypted {
		if err := eraseKeyslots(device); err != nil {
			return fmt.Errorf("erase the key slots of %s: %w", device, err)
		}
		step("erase keys")
	}
	if err := makeFileSystem(ctx, p.run, device); err != nil {
		return err
	}
	step("make persistent")
	obsolete := []string{lockFile, recoveryFile, inProgressFile}
	if HasSecrets(oem) {
		obsolete = []string{inProgressFile}
	}
	for _, name := range obsolete { // the recovery file holds the same key, so overwrite it too
		if err := unlock.Remove(p.path(name)); err != nil {
			return fmt.Errorf("remove the sealed disk key: %w", err)
		}
	}
	return nil
}

// eraseKeyslots zeroes the LUKS header and key slots. The first block, which identifies LUKS, is erased last.
func eraseKeyslots(device string) error {
	f, err := os.OpenFile(device, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close() // already synced
	size, err := f.Seek(0, 2)
	if err != nil {
		return err
	}
	const first = 4096
	if _, err := f.WriteAt(make([]byte, min(size, HeaderSize)-first), first); err != nil {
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
