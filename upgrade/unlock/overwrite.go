package unlock

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/muster-edge/muster/internal/durable"
)

// Remove overwrites and removes the file at path, if there is one, and any partly written version of it. Removing alone
// would only free its blocks, from which the key could be recovered. It can be repeated after a power failure.
func Remove(path string) error {
	if err := overwriteOld(path); err != nil {
		return err
	}
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	// The new name matches durable.TempPattern, so a half overwritten file is never read, and is found again.
	former := strings.TrimSuffix(durable.TempPattern(path), "*") + "former"
	if err := durable.Rename(path, former); err != nil {
		return fmt.Errorf("remove %s: %w", path, err)
	}
	return overwriteOld(path)
}

// overwriteOld destroys the old and partly written versions of the file at path.
func overwriteOld(path string) error {
	old, err := filepath.Glob(durable.TempPattern(path))
	if err != nil || len(old) == 0 {
		return err
	}
	for _, name := range old {
		if err := overwrite(name); err != nil {
			return fmt.Errorf("overwrite the old disk key file: %w", err)
		}
	}
	return durable.Sync(filepath.Dir(path))
}

// overwrite zeroes and removes a file.
func overwrite(name string) error {
	f, err := os.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close() // already synced
	info, err := f.Stat()
	if err != nil {
		return err
	}
	_, err = f.Write(make([]byte, info.Size()))
	if err := errors.Join(err, f.Sync()); err != nil {
		return err
	}
	return os.Remove(name)
}
