package diskcrypt

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
)

// dataDiskName is the device-mapper name of the opened data disk.
const dataDiskName = "muster-data"

// DataDisk is the LUKS2 layer of the data disk. Its only key is the system disk's, which is also the recovery key. So a
// single step encrypts the disk, and whatever restores access to the system disk restores access to this one.
type DataDisk struct{ system *Partition }

// NewDataDisk returns the DataDisk of a machine whose COS_PERSISTENT, on systemDevice, is encrypted.
func NewDataDisk(systemDevice, oem string) *DataDisk { return &DataDisk{New(systemDevice, "", oem)} }

func (d *DataDisk) on(device string) *Partition {
	return &Partition{
		Keys: d.system.Keys, Device: device, Name: dataDiskName, cipher: d.system.cipher, mapper: d.system.mapper,
	}
}

// key returns the disk key, after a test on the system disk. A damaged copy would otherwise encrypt the data disk with
// a key that nobody has.
func (d *DataDisk) key(ctx context.Context) ([]byte, error) {
	key, err := os.ReadFile(d.system.cachedKeyPath())
	if err == nil && d.system.testKey(ctx, key) == nil {
		return key, nil
	}
	if key, err = d.system.unseal(); err == nil {
		err = d.system.testKey(ctx, key)
	}
	if err != nil { // not wrapped, because ErrWrongKey would blame the data disk
		return nil, fmt.Errorf("neither %s nor the TPM has a key that opens %s: %s",
			d.system.cachedKeyPath(), d.system.Device, err.Error())
	}
	return key, nil
}

// Format writes a LUKS header of [HeaderSize] bytes, which destroys the device's data.
func (d *DataDisk) Format(ctx context.Context, device, label, uuid string) error {
	key, err := d.key(ctx)
	if err != nil {
		return err
	}
	const sectorSize = 512
	offset := strconv.Itoa(HeaderSize / sectorSize)
	return d.on(device).format(ctx, key, "--label", label, "--uuid", uuid, "--offset", offset)
}

// Open unlocks the device, and returns the path of its plaintext view. It returns ErrWrongKey for a disk that needs
// [DataDisk.Adopt].
func (d *DataDisk) Open(ctx context.Context, device string) (mapping string, err error) {
	key, err := d.key(ctx)
	if err != nil {
		return "", err
	}
	p := d.on(device)
	return p.MappedDevice(), p.openWith(ctx, key)
}

// Close undoes Open, unless the disk is not open.
func (d *DataDisk) Close(ctx context.Context) error {
	p := d.on("")
	if _, err := os.Stat(p.MappedDevice()); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return p.cryptsetup(ctx, nil, "close", p.Name)
}

// TestKey is like Open, but does not unlock the device.
func (d *DataDisk) TestKey(ctx context.Context, device string) error {
	key, err := d.key(ctx)
	if err != nil {
		return err
	}
	return d.on(device).testKey(ctx, key)
}

// Adopt replaces the key of an earlier installation, given as typed, with this machine's. For any other key it returns
// ErrWrongKey and changes nothing. cryptsetup stores the new key before it erases the old one, so the power may fail.
func (d *DataDisk) Adopt(ctx context.Context, device, typed string) error {
	key, err := d.key(ctx)
	if err != nil {
		return err
	}
	previous := parseRecoveryKey(typed)
	if !recoveryKeyPattern.Match(previous) {
		return ErrWrongKey
	}
	args := append([]string{"luksChangeKey", "--key-file", firstKeyPath, device, secondKeyPath}, keyslotArgs...)
	err = d.system.cryptsetup(ctx, [][]byte{previous, key}, args...)
	if isWrongKey(err) {
		return ErrWrongKey
	}
	return err
}
