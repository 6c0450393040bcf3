package unlock

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/muster-edge/muster/internal/durable"
)

const (
	fileVersion = 2
	maxFileSize = 4 << 10 // bytes; a lock has about 400
)

// lockFile is the on-disk format (docs/reference/protocol.md). It is readable by anyone who has the disk.
type lockFile struct {
	Version int `json:"version"`
	sealedObject
}

// Store seals a disk key of at most 128 bytes, and writes it to the lock file at path. It destroys an existing lock
// only once the TPM has unsealed the new one. A power failure may leave no lock, so the key must be new, or known to
// the user.
func (t *TPM) Store(path string, diskKey []byte) error {
	sealed, err := t.seal(diskKey)
	if err != nil {
		return fmt.Errorf("seal the disk key: %w", err)
	}
	// Test the unseal now, instead of failing on the next boot.
	if back, err := t.unseal(sealed); err != nil || !bytes.Equal(back, diskKey) {
		return errors.Join(errors.New("the TPM failed to unseal the data that it just sealed"), err)
	}
	if err := Remove(path); err != nil {
		return err
	}
	return durable.WriteJSON(path, lockFile{fileVersion, sealed})
}

// Load returns the disk key in the lock file at path. Errors are fs.ErrNotExist, ErrOtherMachine,
// *durable.CorruptError and TPM failures.
func (t *TPM) Load(path string) ([]byte, error) {
	text, err := durable.ReadFileLimit(path, maxFileSize)
	if err != nil {
		return nil, err
	}
	f, err := decodeFile(text)
	if err != nil {
		return nil, &durable.CorruptError{File: path, Reason: err.Error()}
	}
	key, err := t.unseal(f.sealedObject)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	return key, nil
}

func decodeFile(text []byte) (lockFile, error) {
	var f lockFile
	if err := json.Unmarshal(text, &f); err != nil {
		return lockFile{}, err
	}
	if f.Version != fileVersion {
		return lockFile{}, fmt.Errorf("unsupported version %d", f.Version)
	}
	return f, nil
}
