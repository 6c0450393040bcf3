package pki

import (
	"crypto/ecdsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
)

// WriteFile writes a temporary file and renames it, so that readers never see a partial file, even if the process is
// killed. Like K3s it does not fsync, and two dozen such writes precede the API's start.
func WriteFile(path string, b []byte, mode os.FileMode) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	beside := path + ".tmp"
	if err := os.WriteFile(beside, b, mode); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	// os.WriteFile applies the umask, and keeps the mode of a leftover file.
	if err := os.Chmod(beside, mode); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	if err := os.Rename(beside, path); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

// WriteKey writes a private key in PEM, readable by its owner alone.
func WriteKey(path string, key *ecdsa.PrivateKey) error {
	der, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		return fmt.Errorf("encode %s: %w", path, err)
	}
	return WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der}), 0o600)
}
