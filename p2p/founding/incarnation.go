package founding

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/repair"
)

const (
	incarnationFile  = "incarnation"
	incarnationBytes = 8
)

// Incarnation returns the random ID of the storage in dir, creating it on first use. It is part of a founder's promise
// and of the Raft server ID, so a voter whose disk was wiped returns as a new server and cannot vote twice in one term.
// The directory must be wiped as a whole.
func Incarnation(dir string) (string, error) {
	path := filepath.Join(dir, incarnationFile)
	raw, err := repair.SpareOf(path).Read()
	switch {
	case err == nil:
		s := strings.TrimSpace(string(raw))
		if !isValidIncarnation(s) {
			return "", fmt.Errorf("read storage incarnation: %w",
				&durable.CorruptError{File: path, Reason: "invalid incarnation ID"})
		}
		return s, nil
	case !errors.Is(err, fs.ErrNotExist):
		return "", fmt.Errorf("read storage incarnation: %w", err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", fmt.Errorf("create storage incarnation: %w", err)
	}
	s := NewIncarnation()
	if err := repair.SpareOf(path).Write([]byte(s + "\n")); err != nil {
		return "", fmt.Errorf("create storage incarnation: %w", err)
	}
	return s, nil
}

// NewIncarnation returns a new random storage ID of 16 hexadecimal characters.
func NewIncarnation() string { return randomHex(incarnationBytes) }

func isValidIncarnation(s string) bool {
	raw, err := hex.DecodeString(s)
	return err == nil && len(raw) == incarnationBytes
}

func randomHex(n int) string {
	raw := make([]byte, n)
	_, _ = rand.Read(raw) // never returns an error since Go 1.24
	return hex.EncodeToString(raw)
}
