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

// cache is a folder of verified blobs, blobs/sha256/HEX as in an OCI layout, and of partial ones, partial/HEX. A name
// in blobs appears only when its content is complete, verified and on the disk.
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
			return nil, fmt.Errorf("make cache: %w", err)
		}
		c.dir, c.temporary = made, true
	}
	for _, sub := range []string{"blobs/sha256", "partial"} {
		if err := os.MkdirAll(filepath.Join(c.dir, sub), 0o700); err != nil {
			return nil, errors.Join(fmt.Errorf("make cache: %w", err), c.close())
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

// has says whether a blob is there and still what it was: what a disk gives back after months is looked at again.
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

// ensureSpace looks whether blobs fit. A cache that has to leave room is a machine's own: there what other images left goes,
// if it has to. ENOSPC: they do not fit.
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
			if strings.HasSuffix(f.Name(), rangesSuffix) { // it goes with its blob
				continue
			}
			info, err := f.Info()
			if err == nil && info.Size() > maxMetadataSize &&
				!wanted[f.Name()] { // manifests are small, and may be this image's
				path := filepath.Join(dir, f.Name())
				err = errors.Join(removeIfExists(path+rangesSuffix), os.Remove(path))
			}
			if err != nil {
				return err
			}
		}
	}
	if free, err = c.free(c.dir); err == nil && free < missing+c.minFree {
		const mib = 1 << 20
		err = fmt.Errorf("%s: %d MiB are free; %d MiB are to be pulled and %d MiB have to be left: %w",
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

// lock keeps other processes from writing to the same partial blobs.
func (c *cache) lock() (unlock func(), err error) { return c.lockWith(flock.LockLong) }

func (c *cache) lockWith(take func(path string) (func(), error)) (unlock func(), err error) {
	unlock, err = take(filepath.Join(c.dir, "lock"))
	if errors.Is(err, flock.ErrHeld) {
		return nil, fmt.Errorf("image cache %s: another process is pulling into it: %w", c.dir, err)
	}
	return unlock, err
}

// partialBlob is a blob on its way in: a file with holes, and beside it the note of what is no hole.
type partialBlob struct {
	cache                 *cache
	d                     v1.Descriptor
	f                     *os.File
	received              ranges
	publishedAt, syncedAt time.Time

	sum    hash.Hash // of the first so many bytes
	hashed int64
}

// publishInterval is how often others, and the next start after a power cut, learn what was received.
const publishInterval = time.Second / 5

// checkpointInterval is how often that is on the disk for sure. etcd may write to the same one.
const checkpointInterval = 10 * time.Second

// openPartial continues what an earlier attempt left.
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
	// A file without its note, or shorter than it, is not the one that was noted.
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

// reset forgets what was received.
func (p *partialBlob) reset() error {
	p.sum.Reset()
	p.hashed, p.received = 0, nil
	if err := removeIfExists(p.f.Name() + rangesSuffix); err != nil {
		return err
	}
	return p.f.Truncate(0)
}

func removeIfExists(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// discard forgets a range, and what else was received if that is all.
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
		return 0, fmt.Errorf("blob %s: %w: it is longer than the %d bytes that were announced",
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

// checkpoint writes down what was received, once that is on the disk: a power cut costs no more than what came after it.
func (p *partialBlob) checkpoint() error {
	if err := unix.Fdatasync(int(p.f.Fd())); err != nil {
		return &os.PathError{Op: "sync", Path: p.f.Name(), Err: err}
	}
	p.publishedAt, p.syncedAt = time.Now(), time.Now()
	return durable.WriteJSON(p.f.Name()+rangesSuffix, blobProgress{p.d.Size, p.received})
}

// publish has other processes know what was received. After a power cut it may say too much, which the digest shows.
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

// finish verifies the blob and gives it its name.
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
	return removeIfExists(p.f.Name() + rangesSuffix)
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
