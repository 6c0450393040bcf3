package deploy

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/contract"
	"github.com/muster-edge/muster/upgrade/image"
)

// slotSource supplies the contents of a disk's slots.
type slotSource struct {
	identity image.Identity
	size     int64                                                     // bytes of a slot file
	write    func(ctx context.Context, w *writer, active string) error // writes and verifies the first slot file
	bundle   bundleFile
}

// sourceFromImage returns a source for a pulled image.
func sourceFromImage(img upgrade.Image, b bundleFile) slotSource {
	write := func(ctx context.Context, w *writer, active string) error {
		return upgrade.WriteSlot(ctx, img, active, upgrade.SlotOptions{
			Check:    w.checkImage,
			Progress: w.progress,
			Step:     w.step,
		})
	}
	return slotSource{img.Identity(), upgrade.SlotSize(img.Bytes()), write, b}
}

// checkImage is [contract.Check], with the requirements of disk encryption if the configuration requests it.
func (w *writer) checkImage(tree, platform string) []contract.Violation {
	violations := contract.Check(tree, platform)
	if encrypt, _, _ := config.LoadEncryption(config.Sources{Inline: w.config}); encrypt { // the caller has validated it
		violations = append(violations, contract.CheckEncrypted(tree)...)
	}
	return violations
}

// sourceFromSlot returns a source for an existing slot file. Package image has no such source, because reading a slot
// file means letting the kernel mount it. That is safe here, since the system already runs from this one.
func sourceFromSlot(slot string) (slotSource, error) {
	identity, err := upgrade.ReadSlot(slot)
	if err != nil {
		return slotSource{}, err
	}
	info, err := os.Stat(slot)
	if err != nil {
		return slotSource{}, err
	}
	write := func(ctx context.Context, w *writer, active string) error {
		return w.copySlot(ctx, upgrade.Active, slot, filepath.Dir(filepath.Dir(active)))
	}
	b, err := bundleNextTo(slot)
	return slotSource{identity, info.Size(), write, b}, err
}

// copySlot copies a slot file into a file system.
func (w *writer) copySlot(ctx context.Context, slot, from, dir string) error {
	to := filepath.Join(dir, upgrade.SlotFile(slot))
	if err := upgrade.CopySlot(ctx, from, to, upgrade.SlotOptions{Name: slot, Progress: w.progress}); err != nil {
		return fmt.Errorf("copy %s to %s: %w", filepath.Base(from), filepath.Base(to), err)
	}
	return nil
}
