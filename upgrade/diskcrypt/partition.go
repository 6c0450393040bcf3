// Package diskcrypt implements disk encryption: LUKS2 for all of COS_PERSISTENT, and fscrypt for the secrets in /oem.
// It encrypts both, unlocks them on each boot, accepts the recovery key, and wipes COS_PERSISTENT (docs/guides/encryption.md).
//
// The disk key comes from package unlock. This package manages the partition, the related files on COS_OEM, and the
// console prompt. It runs in the initramfs, before any service, and in recovery.
package diskcrypt

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/upgrade/boot"
)

// ErrNotEncrypted means that the partition is not encrypted and was left unchanged.
var ErrNotEncrypted = errors.New("encryption skipped")

// Partition is the device of COS_PERSISTENT.
type Partition struct {
	Keys
	Device string // the partition
	Name   string // opened as /dev/mapper/NAME

	cipher []string // cipher arguments for a new encryption
	mapper string   // /dev/mapper, except in tests
}

// New returns the Partition for a device. Its key files are on COS_OEM, which is mounted at oem.
func New(device, name, oem string) *Partition {
	return &Partition{Keys: newKeys(oem), Device: device, Name: name, cipher: preferredCipher(), mapper: "/dev/mapper"}
}

// MappedDevice returns the path of the opened device.
func (p *Partition) MappedDevice() string { return filepath.Join(p.mapper, p.Name) }

// Open unlocks the partition as /dev/mapper/NAME. It blocks until a key is available or ctx is done. If encrypt is set,
// it first encrypts an unused partition, with a recovery key for owners, which are SSH keys in authorized_keys format.
// It returns ErrNotEncrypted if the partition remains unencrypted.
func (p *Partition) Open(ctx context.Context, encrypt bool, owners []string) error {
	if _, err := os.Stat(p.MappedDevice()); err == nil {
		return nil
	}
	_, err := os.Stat(p.path(inProgressFile))
	interrupted := err == nil
	content := boot.ProbeContent(p.Device)
	switch {
	case content == boot.Encrypted && !interrupted:
		p.loadModules(ctx)
		if err := p.unlock(ctx, "/usr/local", p.openWith); err != nil {
			return err
		}
		// This is a normal boot, so any reset that was prepared must have been aborted by a power failure. Remove the
		// reset lock: it needs no peers, and would let a thief unlock the machine.
		if err := CancelReset(p.OEM); err != nil {
			p.Notify(err.Error()) // not fatal: the disk is open
		}
		return nil
	case content == boot.Used, content == boot.Unknown && !interrupted:
		return fmt.Errorf("%w: the partition already contains data. Run `muster os reset` to wipe it; the next boot "+
			"then encrypts it", ErrNotEncrypted)
	case !interrupted && !encrypt:
		return fmt.Errorf("%w: install.encrypted_partitions is not set", ErrNotEncrypted)
	}
	p.loadModules(ctx)
	return p.encrypt(ctx, owners, interrupted)
}
