// Package store keeps the applications of bundles on a node's disk, so that its pods start without a registry.
//
// Each bundle has a directory, named by the digest of its index, in the format of an image cache. It holds the index,
// its signatures and the application's blobs, which is all that a peer needs to stage the application. Blobs that
// several bundles contain are hard links, so a bundle is removed by removing its directory.
//
// A staging worker writes the store ([Store.Stage]) while the agent reads it. A marker file is written last, after the
// signature and every blob were verified. Readers ignore a directory without it, so power may fail at any point.
package store

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/image"
)

// DirName is the store's directory in the agent's state directory.
const DirName = "bundles"

// Files in a bundle's directory.
const (
	markerFile  = "application" // holds the application's digest
	damagedFile = "damaged"     // exists from when a blob proved corrupt until the bundle is staged again
)

// ErrNotStaged means that the store lacks an application, or part of it.
var ErrNotStaged = errors.New("not staged on this node")

// Store is a node's bundle store. It is safe for concurrent use, also by several processes. Digests have the form
// "sha256:…".
type Store struct {
	// Dir need not exist.
	Dir string
}

// entry is a bundle's directory.
type entry struct {
	dir    string
	bundle string
	// application is empty until the bundle has been staged.
	application string
}

func (s Store) entry(bundle v1.Hash) entry {
	dir := filepath.Join(s.Dir, bundle.Hex)
	application, _ := os.ReadFile(filepath.Join(dir, markerFile)) // a bundle with an unreadable marker is staged again
	return entry{dir: dir, bundle: bundle.String(), application: string(application)}
}

func (s Store) entries() (all []entry) {
	files, _ := os.ReadDir(s.Dir) // an unreadable store is empty, and staging reports the error
	for _, f := range files {
		if digest, err := v1.NewHash("sha256:" + f.Name()); err == nil {
			all = append(all, s.entry(digest))
		}
	}
	return all
}

// holding returns the entries of an application. Bundles that differ only in their OS image have the same one.
func (s Store) holding(application string) []entry {
	return slices.DeleteFunc(s.entries(), func(e entry) bool { return e.application == "" || e.application != application })
}

func (e entry) path(blob v1.Hash) string { return filepath.Join(e.dir, "blobs", "sha256", blob.Hex) }

func (e entry) isComplete() bool {
	_, err := os.Stat(filepath.Join(e.dir, damagedFile))
	return e.application != "" && errors.Is(err, fs.ErrNotExist)
}

// markDamaged makes the agent stage the bundle again, which replaces the corrupt blobs.
func (e entry) markDamaged() error {
	return durable.WriteFile(filepath.Join(e.dir, damagedFile), nil, 0o600)
}

// Has reports whether the application with this digest is verified and complete for this node's platform.
func (s Store) Has(application string) bool {
	return slices.ContainsFunc(s.holding(application), entry.isComplete)
}

// HasBundle is like [Store.Has], for the digest of a bundle's index.
func (s Store) HasBundle(bundle string) bool {
	digest, err := v1.NewHash(bundle)
	return err == nil && s.entry(digest).isComplete()
}

// Load returns a staged application, or [ErrNotStaged]. Some of its blobs may be damaged.
func (s Store) Load(application string) (*bundle.Application, error) {
	digest, err := v1.NewHash(application)
	if err != nil {
		return nil, fmt.Errorf("load application %q: %w", application, err)
	}
	return bundle.LoadApplication(digest, func(blob v1.Hash) ([]byte, error) {
		path, err := s.Copy(io.Discard, application, blob)
		if err != nil {
			return nil, err
		}
		return os.ReadFile(path)
	})
}

// ChartPath verifies a chart's archive and returns its path, which has no extension. The file must not be changed.
// The error is [ErrNotStaged] if the archive is missing or corrupt; the agent then fetches it again.
func (s Store) ChartPath(application string, chart bundle.Chart) (string, error) {
	return s.Copy(io.Discard, application, chart.Archive.Digest)
}

// Open opens one of the blobs that an application has for this node's platform. It does not verify the content.
func (s Store) Open(application string, blob v1.Hash) (*os.File, error) {
	f, _, err := s.open(application, blob)
	return f, err
}

func (s Store) open(application string, blob v1.Hash) (*os.File, entry, error) {
	holding := s.holding(application)
	if len(holding) == 0 {
		return nil, entry{}, fmt.Errorf("application %.19s is %w", application, ErrNotStaged)
	}
	e := holding[max(0, slices.IndexFunc(holding, entry.isComplete))]
	f, err := os.Open(e.path(blob))
	if errors.Is(err, fs.ErrNotExist) {
		err = errors.Join(fmt.Errorf("blob %s is %w", blob, ErrNotStaged), e.markDamaged())
	}
	return f, e, err
}

// Copy is like [Store.Open], but writes the blob to w and returns its path. If the blob then proves corrupt, Copy
// returns [ErrNotStaged], and the application is no longer complete.
func (s Store) Copy(w io.Writer, application string, blob v1.Hash) (path string, err error) {
	f, e, err := s.open(application, blob)
	if err != nil {
		return "", err
	}
	defer f.Close()
	sum := sha256.New()
	_, err = io.Copy(io.MultiWriter(sum, w), f)
	if err != nil && !errors.As(err, new(*fs.PathError)) { // w failed, not the disk
		return "", err
	}
	if hex.EncodeToString(sum.Sum(nil)) != blob.Hex {
		return "", errors.Join(fmt.Errorf("blob %s is corrupt, so it is %w", blob, ErrNotStaged), e.markDamaged())
	}
	return f.Name(), nil
}

// CacheDir returns the image cache ([image.Options.Cache]) of a bundle, if the bundle has been staged.
func (s Store) CacheDir(bundle string) (dir string, has bool) {
	digest, err := v1.NewHash(bundle)
	if err != nil {
		return "", false
	}
	e := s.entry(digest)
	return e.dir, e.application != ""
}

// Caches returns the complete and partial blobs of every bundle, for peers, which verify them.
func (s Store) Caches() (all []*image.BlobStore) {
	for _, e := range s.entries() {
		all = append(all, image.OpenBlobStore(e.dir))
	}
	return all
}
