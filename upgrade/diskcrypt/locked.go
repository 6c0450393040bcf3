package diskcrypt

import (
	"errors"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/boot"
)

// lockedPath is the file that exists while the machine is in the recovery system because of a locked disk. It holds the
// reason. muster-recovery.timer depends on it.
func lockedPath(oem string) string { return filepath.Join(oem, boot.UnlockDir, "locked") }

// MarkLocked records why the machine gives up on unlocking its disk.
func MarkLocked(oem, reason string) error {
	return durable.WriteFile(lockedPath(oem), []byte(reason), 0o644)
}

// LockedReason returns what [MarkLocked] has recorded, and whether there is such a record.
func LockedReason(oem string) (reason string, isLocked bool) {
	text, err := os.ReadFile(lockedPath(oem))
	return string(text), err == nil
}

// ClearLocked removes the record of [MarkLocked], if there is one.
func ClearLocked(oem string) error {
	if _, isLocked := LockedReason(oem); !isLocked {
		return nil
	}
	return removeDurably(lockedPath(oem))
}

// CheckKey returns an error unless the TPM releases the disk key now. It is for a booted system.
func (k *Keys) CheckKey() error {
	if _, err := k.key(); err != nil {
		return errors.New(describeUnlockError(err))
	}
	return nil
}
