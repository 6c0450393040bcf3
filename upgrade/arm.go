package upgrade

import (
	"context"
	"fmt"

	"github.com/muster-edge/muster/upgrade/image"
)

// Staged is the name of an image that lies beside the slots, whole, and waits to be armed. No boot tries it before.
const Staged = "staged"

// Arm is Upgrade for the image with that id, which is staged: its source may be out of reach. ErrRefused says also that
// it is not staged, or was damaged since. To go back to the good image in passive is a Rollback.
func (m *Machine) Arm(ctx context.Context, id string, o Options) (Result, error) {
	boot, err := m.Booted()
	if err != nil {
		return Result{}, err
	}
	var passive image.Identity
	if boot.Slot == Active {
		err = withVolume(m.StateDevice, func(v volume) error {
			passive, _ = ReadSlot(v.path(Passive)) // one that cannot be read is not the image
			return nil
		})
	}
	if err != nil || passive.ID != id {
		return m.Upgrade(ctx, stagedImage(id), o)
	}
	return Result{Slot: Passive, ID: id, Version: passive.Version}, m.Rollback(o)
}

// WithImage calls read with the root directory of the image with that id, which is staged or armed. Other operations
// wait until read returns. Errors are ErrBusy, and ErrRefused if the image is neither.
func (m *Machine) WithImage(id string, read func(root string) error) error {
	return m.lockedBriefly("read the staged image", Options{}, func(Boot, metadataStore) error {
		return withVolume(m.StateDevice, func(v volume) error {
			path := v.path(transitionSlot)
			if !isComplete(path) {
				path = v.path(Active)
			}
			found, err := ReadSlot(path)
			if err != nil {
				return err
			}
			if found.ID != id {
				return fmt.Errorf("%w: it is not staged", ErrRefused)
			}
			return WithSlot(path, false, read)
		})
	})
}

// stagedImage is the id of an image that can be had from nowhere but the disk.
type stagedImage string

func (id stagedImage) Identity() image.Identity { return image.Identity{ID: string(id)} }
func (stagedImage) Reuse(...image.Tree)         {}
func (stagedImage) Bytes() int64                { return 0 }
func (stagedImage) IsMeasured() bool            { return false }
func (stagedImage) Sums() image.Sums            { return nil }

func (stagedImage) Pull(context.Context) error {
	return fmt.Errorf("%w: it is not staged, or was damaged since", ErrRefused)
}

func (id stagedImage) Unpack(ctx context.Context, _ string, _ func(image.Progress)) error {
	return id.Pull(ctx)
}
