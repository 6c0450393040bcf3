// Package sops decrypts files with the program sops (https://getsops.io).
package sops

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/muster-edge/muster/internal/sanitize"
)

// maxMessageLength limits how many characters of the program's output an error quotes.
const maxMessageLength = 500

// Decrypt returns the plain text of a YAML file. It runs the user's sops, which knows the user's keys. That gets a copy
// of the ciphertext, because the file may have changed since it was read. The plain text comes through a pipe.
func Decrypt(ctx context.Context, ciphertext []byte) ([]byte, error) {
	dir, err := os.MkdirTemp("", "muster-sops")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	file := filepath.Join(dir, "encrypted.yaml")
	if err := os.WriteFile(file, ciphertext, 0o600); err != nil {
		return nil, err
	}
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "sops", "--decrypt", file)
	cmd.Stderr = &stderr
	text, err := cmd.Output()
	switch {
	case errors.Is(err, exec.ErrNotFound):
		return nil, errors.New("the file is encrypted with SOPS, but sops is not in PATH")
	case err != nil:
		message := sanitize.Line(strings.Join(strings.Fields(stderr.String()), " "))
		return nil, cmp.Or(ctx.Err(), fmt.Errorf("sops: %w: %.*s", err, maxMessageLength, message))
	}
	return text, nil
}
