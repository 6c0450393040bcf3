package upgrade

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/grub"
)

// SetMenuPassword sets the hash, from grub-mkpasswd-pbkdf2, that unlocks GRUB's editor, shell and reset entry. With an
// empty hash, nothing unlocks them. It writes nothing if the password is unchanged.
func (m *Machine) SetMenuPassword(hash string) error {
	changed, err := writePassword(filepath.Join(m.OEM, grub.PasswordFile), hash)
	if err != nil || !changed {
		return err
	}
	return boot.SyncFS(m.OEM) // GRUB does not replay the journal
}

func writePassword(path, hash string) (changed bool, err error) {
	if hash == "" {
		if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
			return false, nil // on a read-only file system, os.Remove would fail even so
		}
		return true, os.Remove(path)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return false, err
	}
	return durable.WriteIfChanged(path, grub.EncodePassword(hash), 0o600)
}
