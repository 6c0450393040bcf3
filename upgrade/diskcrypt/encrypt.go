package diskcrypt

import (
	"context"
	"fmt"

	"github.com/muster-edge/muster/internal/durable"
)

// Label is the label of the file system, and of its LUKS header if it is encrypted.
const Label = "COS_PERSISTENT"

// encrypt formats an empty partition with LUKS and an empty file system, and leaves it open. It checks all
// prerequisites before it modifies the partition.
func (p *Partition) encrypt(ctx context.Context, owners []string) error {
	recipients, err := parseRecipients(owners)
	if err == nil {
		err = p.probeCipher(ctx)
	}
	var key []byte
	if err == nil {
		key, err = p.newKey()
	}
	if err != nil {
		return err
	}
	p.step("lock")
	if err := durable.WriteFile(p.path(inProgressFile), nil, 0o600); err != nil {
		return err
	}
	p.step("begin")
	if err := p.format(ctx, key, "--label", Label); err != nil {
		return err
	}
	p.step("format")
	if err := p.writeRecoveryKey(key, recipients); err != nil {
		return fmt.Errorf("write the recovery key: %w", err)
	}
	p.step("recovery key")
	if err := p.openWith(ctx, key); err != nil {
		return err
	}
	if err := makeFileSystem(ctx, p.run, p.MappedDevice()); err != nil {
		return err
	}
	p.step("file system")
	if err := removeDurably(p.path(inProgressFile)); err != nil {
		return err
	}
	p.step("end")
	return nil
}

// probeCipher tests the cipher by opening the partition read-only in plain mode.
func (p *Partition) probeCipher(ctx context.Context) error {
	name := p.Name + "-trial"
	args := append([]string{"open", "--type", "plain", "--readonly", "--key-file", firstKeyPath}, p.cipher...)
	probeKey := []byte("not a secret, because nothing is written, but long enough for any cipher")
	if err := p.cryptsetup(ctx, [][]byte{probeKey}, append(args, p.Device, name)...); err != nil {
		return fmt.Errorf("this image does not support disk encryption: %w", err)
	}
	return p.cryptsetup(ctx, nil, "close", name)
}

// makeFileSystem creates an empty file system and syncs it.
func makeFileSystem(ctx context.Context, run func(context.Context, toolCommand) error, device string) error {
	// mkfs refuses a device that is mounted.
	err := run(ctx, toolCommand{name: "mkfs.ext4", args: []string{"-q", "-F", "-b", "4096", "-L", Label, device}})
	if err == nil {
		err = durable.Sync(device)
	}
	if err != nil {
		return fmt.Errorf("create the %s file system: %w", Label, err)
	}
	return nil
}
