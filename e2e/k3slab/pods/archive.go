package pods

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	_ "embed"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/klauspost/compress/zstd"
)

// archive is empty in the sources; `build` supplies it.
//
//go:embed runtime.tar.zst
var archive []byte

// unpack extracts the binaries once to data/HASH/bin, as K3s does, and returns that directory.
func (n Node) unpack() (string, error) {
	if len(archive) == 0 {
		return "", errors.New(
			"this binary has no container runtime inside: make it with e2e/k3slab/build, or set K3SLAB_HOLLOW=1")
	}
	sum := sha256.Sum256(archive)
	dir := filepath.Join(n.DataDir, "data", hex.EncodeToString(sum[:]), "bin")
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	beside := dir + ".new"
	if err := errors.Join(os.RemoveAll(beside), os.MkdirAll(beside, 0o755)); err != nil {
		return "", fmt.Errorf("unpack the container runtime: %w", err)
	}
	if err := extract(beside); err != nil {
		return "", fmt.Errorf("unpack the container runtime: %w", err)
	}
	return dir, os.Rename(beside, dir)
}

func extract(dir string) error {
	unzipped, err := zstd.NewReader(bytes.NewReader(archive), zstd.WithDecoderConcurrency(1))
	if err != nil {
		return err
	}
	defer unzipped.Close()
	for files := tar.NewReader(unzipped); ; {
		h, err := files.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		f, err := os.OpenFile(filepath.Join(dir, filepath.Base(h.Name)), os.O_CREATE|os.O_WRONLY, os.FileMode(h.Mode))
		if err != nil {
			return err
		}
		_, err = io.Copy(f, files)
		if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
			return err
		}
	}
}
