// Package diskcrypt is about what a machine keeps encrypted: COS_PERSISTENT as a whole (LUKS2), and what is secret in
// /oem (fscrypt). It encrypts both, opens them with each start, lets the owner back in with the recovery key, and wipes
// COS_PERSISTENT (docs/encryption.md).
//
// The key of the disk comes from package unlock. This package knows the partition, what lies beside it on COS_OEM, and
// who stands at the console. It runs in the initramfs, where nothing else does yet, and in recovery.
package diskcrypt

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/upgrade/boot"
)

// ErrNotEncrypted says that the partition is not encrypted, and stays as it is.
var ErrNotEncrypted = errors.New("it stays as it is")

// Partition is COS_PERSISTENT, or a device that will be.
type Partition struct {
	Keys
	Device string // the partition
	Name   string // what is open is /dev/mapper/NAME

	cipher []string // of a disk that is encrypted now
	mapper string   // /dev/mapper but in tests
}

// New returns the partition on a device. What opens it lies on COS_OEM, which is mounted at oem.
func New(device, name, oem string) *Partition {
	return &Partition{Keys: newKeys(oem), Device: device, Name: name, cipher: preferredCipher(), mapper: "/dev/mapper"}
}

// MappedDevice is the device of what is on the partition, while that is open.
func (p *Partition) MappedDevice() string { return filepath.Join(p.mapper, p.Name) }

// Open makes what is on the partition available as /dev/mapper/NAME. It waits until somebody or something opens the
// disk, or ctx ends. If encrypt is set, a partition that was never used is encrypted first; owners are the SSH keys, as
// in authorized_keys, that the recovery key is for. The error is ErrNotEncrypted where the partition is not encrypted and stays
// so.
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
		// This start is no reset. One that was prepared did not come: the power failed just then. Its lock would open the
		// disk for a thief of the machine.
		if err := CancelReset(p.OEM); err != nil {
			p.Notify(err.Error()) // the disk is open all the same
		}
		return nil
	case content == boot.Used, content == boot.Unknown && !interrupted:
		return fmt.Errorf("%w: it has data already. `muster reset` wipes them, and the start after that encrypts it", ErrNotEncrypted)
	case !interrupted && !encrypt:
		return fmt.Errorf("%w: install.encrypted_partitions is not set", ErrNotEncrypted)
	}
	p.loadModules(ctx)
	return p.encrypt(ctx, owners, interrupted)
}
