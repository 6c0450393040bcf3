package upgrade

import (
	"fmt"
	"os"
	"slices"

	"github.com/muster-edge/muster/upgrade/image"
)

// OpenRunning opens the slot file of the running image, to serve it for network boot. The open file remains valid if an
// upgrade renames the slots. It returns ErrRefused if the image is not marked good on this machine.
func (m *Machine) OpenRunning() (slot *os.File, id image.Identity, err error) {
	boot, err := m.Booted()
	if err != nil {
		return nil, id, err
	}
	env, err := metadataStore{oem: m.OEM}.readEnv()
	if err != nil {
		return nil, id, err
	}
	if !slices.Contains(env.Good, boot.Image) {
		return nil, id, fmt.Errorf(
			"%w: only an image that passed its health check can be served, and the running image is still pending or "+
				"was rolled back (see `muster os status`)",
			ErrRefused)
	}
	if id, err = readIdentity(m.Root); err != nil {
		return nil, id, err
	}
	err = withVolume(m.StateDevice, func(v volume) error {
		file, err := v.runningSlotPath(boot)
		if err == nil {
			slot, err = os.Open(file)
		}
		return err
	})
	return slot, id, err
}

// runningSlotPath returns the path of the running image's slot file, which an upgrade may have renamed.
func (v volume) runningSlotPath(boot Boot) (string, error) {
	for _, slot := range []string{boot.Slot, Passive, Previous} {
		if id, err := ReadSlot(v.path(slot)); err == nil && id.ID == boot.Image {
			return v.path(slot), nil
		}
	}
	return "", fmt.Errorf("%w: no slot contains the running image %s", ErrDamaged, boot.Image)
}
