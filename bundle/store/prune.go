package store

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/image"
)

const (
	// pinsFile holds the argument of [Store.Pin], because a staging worker cannot read the ledger.
	pinsFile = "pins.json"
	// trashDir receives a bundle's directory before it is deleted, so that no marker outlives its blobs.
	trashDir = "trash"
)

// Pin records the digests of the applications and bundles that the site needs. They are never pruned.
func (s Store) Pin(digests []string) error {
	if pinned, err := s.pins(); err == nil && slices.Equal(pinned, digests) {
		return nil
	}
	err := os.MkdirAll(s.Dir, 0o700)
	if err == nil {
		err = durable.WriteJSON(filepath.Join(s.Dir, pinsFile), digests)
	}
	if err != nil {
		return fmt.Errorf("record the site's bundles: %w", err)
	}
	return nil
}

func (s Store) pins() (digests []string, err error) {
	err = durable.ReadJSON(filepath.Join(s.Dir, pinsFile), &digests)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return digests, err
}

// Prune removes the bundles that are neither pinned nor listed in keep, and were not written within retention.
func (s Store) Prune(retention time.Duration, keep ...string) error {
	pinned, err := s.pins()
	if err != nil {
		return fmt.Errorf("prune the bundle store: %w", err)
	}
	pinned = append(pinned, keep...)
	trash := filepath.Join(s.Dir, trashDir)
	err = os.RemoveAll(trash)
	for _, e := range s.entries() {
		isPinned := slices.Contains(pinned, e.bundle) || slices.Contains(pinned, e.application)
		if err != nil || isPinned || e.idleTime() < retention {
			continue
		}
		if err = durable.Rename(e.dir, trash); err == nil {
			err = os.RemoveAll(trash)
		}
	}
	if err != nil {
		return fmt.Errorf("prune the bundle store: %w", err)
	}
	return nil
}

// idleTime returns the time since the last write. It is absolute, because the clock may have been set back.
func (e entry) idleTime() time.Duration {
	last := image.OpenBlobStore(e.dir).LastModified()
	if info, err := os.Stat(e.dir); err == nil && info.ModTime().After(last) {
		last = info.ModTime()
	}
	return time.Since(last).Abs()
}
