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

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/upgrade/boot"
)

// ErrNotEncrypted means that the partition may be used in plaintext: it has data, or nobody requests encryption.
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

// Policy is what the configuration requests for an unused partition.
type Policy struct {
	Encrypt bool
	// Recipients can decrypt the recovery key. They are in authorized_keys format.
	Recipients []string
	// Err is why the configuration is unknown, or nil.
	Err error
}

// Open unlocks the partition as /dev/mapper/NAME. It blocks until a key is available or ctx is done. It first encrypts
// an unused partition if the policy requests that. After any error but ErrNotEncrypted, the partition must not be mounted.
func (p *Partition) Open(ctx context.Context, policy Policy) error {
	_, err := os.Stat(p.path(inProgressFile))
	interrupted := err == nil
	if _, err := os.Stat(p.MappedDevice()); err == nil {
		if !interrupted {
			return nil
		}
		// An attempt in this boot has failed. The next boot would start over, and erase whatever was stored by then.
		if err := p.cryptsetup(ctx, nil, "close", p.Name); err != nil {
			return err
		}
	}
	content := boot.ProbeContent(p.Device)
	switch {
	case content == boot.Encrypted && !interrupted:
		p.loadModules(ctx)
		return p.unlock(ctx, "/usr/local", p.openWith)
	case content == boot.Used, content == boot.Unknown && !interrupted:
		return fmt.Errorf("%w: the partition already contains data", ErrNotEncrypted)
	case policy.Err != nil:
		return policy.Err
	case isInMemory(p.OEM):
		return errors.New("COS_OEM is not mounted, and may request encryption")
	case !interrupted && !policy.Encrypt:
		return fmt.Errorf("%w: install.encrypted_partitions is not set", ErrNotEncrypted)
	}
	p.loadModules(ctx)
	if err := p.encrypt(ctx, policy.Recipients); err != nil {
		return fmt.Errorf("encrypt the disk: %w", err)
	}
	return nil
}

func isInMemory(dir string) bool {
	var at unix.Statfs_t
	return unix.Statfs(dir, &at) == nil && at.Type == unix.TMPFS_MAGIC
}
