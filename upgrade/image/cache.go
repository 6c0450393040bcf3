package image

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/flock"
)

// cache is a directory of verified blobs (blobs/sha256/HEX, as in an OCI layout) and partial ones (partial/HEX). A file
// appears in blobs only when it is complete, verified and synced.
type cache struct {
	BlobStore
	temporary bool
	verified  map[v1.Hash]bool // by this process
	free      func(dir string) (int64, error)
	minFree   int64 // Options.MinFree
}

func openCache(dir string) (*cache, error) {
	c := &cache{BlobStore: BlobStore{dir}, verified: map[v1.Hash]bool{}, free: FreeBytes}
	if dir == "" {
		made, err := os.MkdirTemp(TempDir(), "muster-image-")
		if err != nil {
			return nil, fmt.Errorf("create image cache: %w", err)
		}
		c.dir, c.temporary = made, true
	}
	for _, sub := range []string{"blobs/sha256", "partial"} {
		if err := os.MkdirAll(filepath.Join(c.dir, sub), 0o700); err != nil {
			return nil, errors.Join(fmt.Errorf("create image cache: %w", err), c.close())
		}
	}
	return c, nil
}

func (c *cache) close() error {
	if c.temporary {
		return os.RemoveAll(c.dir)
	}
	return nil
}

// has reports whether a blob is cached and intact. It rehashes the file once per process, to detect disk corruption,
// and removes a corrupt one.
func (c *cache) has(d v1.Descriptor) (bool, error) {
	if c.verified[d.Digest] {
		return true, nil
	}
	f, err := os.Open(c.path(d.Digest))
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer f.Close()
	sum := sha256.New()
	size, err := io.Copy(sum, f)
	if err == nil && size == d.Size && verifySum("", sum, d.Digest) == nil {
		c.verified[d.Digest] = true
		return true, nil
	}
	return false, os.Remove(c.path(d.Digest))
}

// ensureSpace returns ENOSPC if the blobs do not fit. A cache with minFree belongs to a node, and evicts the blobs of
// other images if necessary.
func (c *cache) ensureSpace(blobs []v1.Descriptor) error {
	wanted := map[string]bool{}
	missing := int64(0)
	for _, d := range blobs {
		if _, err := os.Stat(c.path(d.Digest)); err != nil && !wanted[d.Digest.Hex] {
			missing += d.Size
			if part, err := c.readProgress(d.Digest); err == nil {
				missing -= part.Ranges.bytes()
			}
		}
		wanted[d.Digest.Hex] = true
	}
	if c.minFree == 0 {
		if FitsInReserve(c.dir, missing) {
			return nil
		}
		return CheckSpace(c.dir, missing, cacheRemedy)
	}
	free, err := c.free(c.dir)
	if err != nil || missing == 0 || free >= missing+c.minFree {
		return err
	}
	for _, dir := range []string{c.path(v1.Hash{}), c.partialPath(v1.Hash{})} {
		left, err := os.ReadDir(dir)
		if err != nil {
			return err
		}
		for _, f := range left {
			if strings.HasSuffix(f.Name(), rangesSuffix) { // removed with its blob
				continue
			}
			info, err := f.Info()
			if err == nil && info.Size() > maxMetadataSize &&
				!wanted[f.Name()] { // keep manifests, which are small and may be this image's
				path := filepath.Join(dir, f.Name())
				err = errors.Join(durable.RemoveIfExists(path+rangesSuffix), os.Remove(path))
			}
			if err != nil {
				return err
			}
		}
	}
	if free, err = c.free(c.dir); err == nil && free < missing+c.minFree {
		const mib = 1 << 20
		err = fmt.Errorf("%s has %d MiB free, but the pull needs %d MiB and %d MiB must remain free: %w",
			c.dir, free/mib, missing/mib+1, c.minFree/mib, unix.ENOSPC)
	}
	return err
}

func (c *cache) open(d v1.Descriptor) (io.ReadCloser, error) { return os.Open(c.path(d.Digest)) }

// put stores a small blob whose digest was checked.
func (c *cache) put(h v1.Hash, data []byte) error {
	if err := durable.WriteFile(c.path(h), data, 0o600); err != nil {
		return fmt.Errorf("cache blob: %w", err)
	}
	c.verified[h] = true
	return nil
}

// lock prevents other processes from writing to the same partial blobs.
func (c *cache) lock() (unlock func(), err error) { return c.lockWith(flock.LockLong) }

func (c *cache) lockWith(take func(path string) (func(), error)) (unlock func(), err error) {
	unlock, err = take(filepath.Join(c.dir, "lock"))
	if errors.Is(err, flock.ErrHeld) {
		return nil, fmt.Errorf("image cache %s is in use by another pull: %w", c.dir, err)
	}
	return unlock, err
}

// partialBlob is a blob being downloaded: a sparse file, and a sidecar file that lists the received ranges.
type partialBlob struct {
	cache                 *cache
	d                     v1.Descriptor
	f                     *os.File
	received              ranges
	publishedAt, syncedAt time.Time

	sum    hash.Hash // of the first hashed bytes
	hashed int64
}

// publishInterval is how often the received ranges are published to other processes.
const publishInterval = time.Second / 5

// checkpointInterval is how often the download is synced. It is long because etcd may share the disk.
const checkpointInterval = 10 * time.Second

// openPartial opens a partial blob, resuming an earlier download if possible.
func (c *cache) openPartial(d v1.Descriptor) (*partialBlob, error) {
	f, err := os.OpenFile(c.partialPath(d.Digest), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	p := &partialBlob{cache: c, d: d, f: f, sum: sha256.New(), publishedAt: time.Now(), syncedAt: time.Now()}
	info, err := f.Stat()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	// Start over if the ranges file is missing or does not match the data file.
	before, err := c.readProgress(d.Digest)
	if err == nil && before.Size == d.Size && before.Ranges.isValid(info.Size()) {
		p.received = before.Ranges
		return p, nil
	}
	if err := p.reset(); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return p, nil
}

// reset discards all received data.
func (p *partialBlob) reset() error {
	p.sum.Reset()
	p.hashed, p.received = 0, nil
	if err := durable.RemoveIfExists(p.f.Name() + rangesSuffix); err != nil {
		return err
	}
	return p.f.Truncate(0)
}

// discard drops a range, and resets the blob if nothing remains.
func (p *partialBlob) discard(wrong Range) error {
	p.received = p.received.without(wrong)
	if len(p.received) == 0 {
		return p.reset()
	}
	p.sum.Reset()
	p.hashed = 0
	return p.checkpoint()
}

func (p *partialBlob) fullRange() Range { return Range{0, p.d.Size} }

func (p *partialBlob) WriteAt(b []byte, off int64) (int, error) {
	if off+int64(len(b)) > p.d.Size {
		return 0, fmt.Errorf("blob %s: %w: longer than the declared %d bytes",
			p.d.Digest, ErrDigest, p.d.Size)
	}
	n, err := p.f.WriteAt(b, off)
	if n > 0 {
		p.received = p.received.with(Range{off, off + int64(n)})
	}
	if off == p.hashed {
		p.sum.Write(b[:n])
		p.hashed += int64(n)
	}
	switch {
	case err != nil:
	case time.Since(p.syncedAt) > checkpointInterval:
		err = p.checkpoint()
	case time.Since(p.publishedAt) > publishInterval:
		err = p.publish()
	}
	return n, err
}

// checkpoint syncs the data and then records the received ranges. A power failure loses only later data.
func (p *partialBlob) checkpoint() error {
	if err := unix.Fdatasync(int(p.f.Fd())); err != nil {
		return &os.PathError{Op: "sync", Path: p.f.Name(), Err: err}
	}
	p.publishedAt, p.syncedAt = time.Now(), time.Now()
	return durable.WriteJSON(p.f.Name()+rangesSuffix, blobProgress{p.d.Size, p.received})
}

// publish records the received ranges for other processes, without a sync. After a power failure they may be
// overstated, which the digest check detects.
func (p *partialBlob) publish() error {
	p.publishedAt = time.Now()
	text, err := json.Marshal(blobProgress{p.d.Size, p.received})
	if err != nil {
		return err
	}
	sibling := p.f.Name() + rangesSuffix + ".new"
	if err := os.WriteFile(sibling, text, 0o600); err != nil {
		return err
	}
	return os.Rename(sibling, p.f.Name()+rangesSuffix)
}

// finish verifies the blob and moves it into the cache.
func (p *partialBlob) finish() error {
	n, err := io.Copy(p.sum, io.NewSectionReader(p.f, p.hashed, p.d.Size-p.hashed))
	p.hashed += n
	if err != nil {
		return err
	}
	if err := verifySum("blob "+p.d.Digest.String(), p.sum, p.d.Digest); err != nil {
		return err
	}
	if err := p.f.Sync(); err != nil {
		return err
	}
	if err := durable.Rename(p.f.Name(), p.cache.path(p.d.Digest)); err != nil {
		return err
	}
	p.cache.verified[p.d.Digest] = true
	return durable.RemoveIfExists(p.f.Name() + rangesSuffix)
}

// close keeps what was received for the next attempt.
func (p *partialBlob) close() error {
	var err error
	switch {
	case p.cache.verified[p.d.Digest]:
	case len(p.received) == 0:
		err = os.Remove(p.f.Name())
	default:
		err = p.checkpoint()
	}
	return errors.Join(err, p.f.Close())
}
