package diskcrypt

import (
	"context"
	"fmt"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/unlock"
)

// Label is that of the file system, and of the partition where that is encrypted.
const Label = "COS_PERSISTENT"

// encrypt makes a partition with nothing on it an encrypted one with an empty file system, and leaves it open. Whatever may
// keep the machine from that is found out before the partition is touched: the error is ErrNotEncrypted then.
// interrupted says that the power failed while this was done before, so that there is nothing to go back to.
func (p *Partition) encrypt(ctx context.Context, owners []string, interrupted bool) error {
	recipients, err := parseRecipients(owners)
	if err == nil {
		err = p.probeCipher(ctx)
	}
	var key []byte
	if err == nil {
		key, err = p.newKey()
	}
	switch {
	case err != nil && interrupted:
		return fmt.Errorf("encrypt %s: %w", p.Device, err)
	case err != nil:
		return fmt.Errorf("%w: %w", ErrNotEncrypted, err)
	}
	p.step("lock")
	if err := durable.WriteFile(p.path(inProgressFile), nil, 0o600); err != nil {
		return fmt.Errorf("%w: %w", ErrNotEncrypted, err)
	}
	p.step("begin")
	format := append([]string{"luksFormat", "--type", "luks2", "--label", Label, "--key-file", firstKeyPath}, keyslotArgs...)
	if err := p.cryptsetup(ctx, [][]byte{key}, append(append(format, p.cipher...), p.Device)...); err != nil {
		return fmt.Errorf("encrypt %s: %w", p.Device, err)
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

// probeCipher has the kernel open the partition as if it were encrypted, without writing to it.
func (p *Partition) probeCipher(ctx context.Context) error {
	name := p.Name + "-trial"
	args := append([]string{"open", "--type", "plain", "--readonly", "--key-file", firstKeyPath}, p.cipher...)
	probeKey := append(unlock.NewDiskKey(), unlock.NewDiskKey()...) // as long as the longest that a cipher takes
	if err := p.cryptsetup(ctx, [][]byte{probeKey}, append(args, p.Device, name)...); err != nil {
		return fmt.Errorf("this image cannot encrypt: %w", err)
	}
	return p.cryptsetup(ctx, nil, "close", name)
}

// makeFileSystem makes an empty one, and has it on the disk.
func makeFileSystem(ctx context.Context, run func(context.Context, toolCommand) error, device string) error {
	// mkfs refuses a device that is mounted.
	err := run(ctx, toolCommand{name: "mkfs.ext4", args: []string{"-q", "-F", "-b", "4096", "-L", Label, device}})
	if err == nil {
		err = durable.Sync(device)
	}
	if err != nil {
		return fmt.Errorf("make %s: %w", Label, err)
	}
	return nil
}
