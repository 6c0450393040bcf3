package image

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/klauspost/compress/zstd"

	"github.com/muster-edge/muster/internal/sanitize"
)

const (
	// maxRangeGap is how many bytes that nobody needs cost more than one more request: 25 ms at 10 Mbit/s.
	maxRangeGap = 32 << 10
	// maxPartialPercent a blob, in percent: who needs more of it than this takes it whole, in one request.
	maxPartialPercent = 75
)

// rebuiltLayer is a layer that was not pulled whole. Its tar is made of files that this machine has, and of ranges of the
// blob.
type rebuiltLayer struct {
	store *BlobStore
	blob  v1.Hash
	split Range
	limit int64 // of what the split may unpack to
	files map[string]rebuiltFile
}

type rebuiltFile struct {
	size  int64
	parts []part
	// knownDigest is the digest under which a tree of this machine lists all of the file; "" if the file is made of pieces.
	knownDigest string
}

// part is a piece of a file, or all of it.
type part struct {
	blobChunk
	local location // else it is in the blob
}

func (p part) fromBlob() bool { return p.local.dir == "" && !p.hole }

// open returns the layer's tar. Whoever reads it has to compare its digest: the table may have lied.
func (l *rebuiltLayer) open() *rebuiltTar {
	t := &rebuiltTar{}
	t.bufferedPipe = stream(func(w io.Writer) error { return l.write(context.Background(), &offsetWriter{Writer: w}, t) })
	return t
}

func (l *rebuiltLayer) write(ctx context.Context, w *offsetWriter, t *rebuiltTar) error {
	f, has, err := l.store.open(l.blob)
	if err != nil {
		return err
	}
	defer f.Close()
	if !has.Ranges.covers(l.split) {
		return fmt.Errorf("blob %s: %w", l.blob, fs.ErrNotExist)
	}
	z, err := newChunkReader(f)
	if err != nil {
		return err
	}
	defer z.Close()
	written, trees := map[string]bool{}, newRootCache()
	defer trees.close()
	split := io.NewSectionReader(f, l.split.From, l.split.To-l.split.From)
	return eachSplit(split, l.limit, func(e splitEntry) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		if e.Type == splitBytes {
			_, err := w.Write(e.Payload)
			return err
		}
		if e.Size == 0 {
			return nil
		}
		file, known := l.files[e.name()]
		if !known || file.size != e.Size || written[e.name()] {
			return fmt.Errorf("%w: split and table disagree on %s", ErrMalformed, sanitize.Truncate(e.name()))
		}
		written[e.name()] = true
		if file.knownDigest != "" {
			t.knownDigests.Store(Range{w.n, w.n + file.size}, file.knownDigest)
		}
		for _, p := range file.parts {
			var err error
			switch {
			case p.hole:
				_, err = io.CopyN(w, zeroReader{}, p.size)
			case p.fromBlob():
				err = z.copyTo(w, p.blobChunk)
			default:
				err = trees.copyTo(w, p.local, p.size)
			}
			if err != nil {
				return fmt.Errorf("%s: %w", sanitize.Truncate(e.name()), err)
			}
		}
		return nil
	})
}

// zeroReader is zeros without end.
type zeroReader struct{}

func (zeroReader) Read(p []byte) (int, error) { clear(p); return len(p), nil }

// chunkReader unpacks pieces of a blob.
type chunkReader struct {
	blob io.ReaderAt
	*zstd.Decoder
}

func newChunkReader(blob io.ReaderAt) (*chunkReader, error) {
	z, err := newDecoder(nil)
	return &chunkReader{blob, z}, err
}

// copyTo writes a piece. However much its frame unpacks to, no more than the size of the piece is unpacked.
func (z *chunkReader) copyTo(w io.Writer, p blobChunk) error {
	if err := z.Reset(io.NewSectionReader(z.blob, p.at.From, p.at.To-p.at.From)); err != nil {
		return wrapDecompressError(err)
	}
	if _, err := io.CopyN(w, z, p.size); errors.Is(err, io.EOF) {
		return fmt.Errorf("%w: a chunk is shorter than announced", ErrMalformed)
	} else if err != nil {
		return wrapDecompressError(err)
	}
	return nil
}

func (z *chunkReader) check(p blobChunk) error {
	sum := sha256.New()
	if err := z.copyTo(sum, p); err != nil {
		return fmt.Errorf("%w: %w", ErrDigest, err)
	}
	if got := formatDigest(sum.Sum(nil)); got != p.digest {
		return fmt.Errorf("bytes %d to %d: %w: they hold %s, announced was %s",
			p.at.From, p.at.To, ErrDigest, got, sanitize.Truncate(p.digest))
	}
	return nil
}

// errFullPullNeeded says that a blob is better pulled whole.
var errFullPullNeeded = errors.New("most of the blob is needed")

// rebuild pulls of a layer what this machine does not have. Whatever is wrong with its table is a reason to pull the
// blob whole, and no more than that (canFallBack). Whoever reads the layer compares its digest, and tells of a wrong one (invalidate).
func (r *registry) rebuild(ctx context.Context, p *partialBlob, l layer, at tocPosition, report func()) (err error) {
	files, err := r.fetchTOC(ctx, p, at, report)
	if err != nil {
		return err
	}
	whole, err := r.local.findFiles(ctx, files, r.invalidations > 0)
	if err != nil {
		return err
	}
	made := &rebuiltLayer{
		store: &r.cache.BlobStore, blob: l.blob.Digest, split: at.split, limit: l.blob.Size*maxGrowth + tarOverhead,
		files: map[string]rebuiltFile{},
	}
	var chunks []blobChunk
	var wanted ranges
	for _, f := range files {
		file := rebuiltFile{size: f.size}
		if found, ok := whole[f.digest]; ok {
			file.parts, file.knownDigest = []part{{blobChunk{size: f.size}, found}}, f.digest
			made.files[f.name] = file
			continue
		}
		if len(f.chunks) > 1 {
			if err := r.local.indexChunks(ctx, f.name); err != nil {
				return err
			}
		}
		for _, chunk := range f.chunks {
			one := part{chunk, r.local.chunks[chunk.digest]}
			if file.parts = append(file.parts, one); one.fromBlob() {
				chunks, wanted = append(chunks, chunk), append(wanted, chunk.at)
			}
		}
		made.files[f.name] = file
	}
	wanted = wanted.coalesce(maxRangeGap)
	if missing := wanted.bytes(); missing > l.blob.Size/100*maxPartialPercent {
		return errFullPullNeeded
	}
	z, err := newChunkReader(p.f)
	if err != nil {
		return err
	}
	defer z.Close()
	err = r.receive(ctx, p, wanted, report, func(at Range) error {
		first, _ := slices.BinarySearchFunc(chunks, at.From, func(p blobChunk, from int64) int {
			return cmp.Compare(p.at.From, from)
		})
		for _, chunk := range chunks[first:] {
			if chunk.at.From >= at.To {
				break
			}
			if err := z.check(chunk); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil || p.received.covers(p.fullRange()) {
		return err
	}
	r.rebuilt[l.blob.Digest] = made
	return nil
}

// invalidate has layers made anew that were not what their digests say: first without the files here that are not what their
// tree lists, and then of whole blobs. It returns false when there is nothing left to doubt.
func (r *registry) invalidate() bool {
	if len(r.rebuilt) == 0 {
		return false
	}
	r.invalidations++
	clear(r.rebuilt)
	return true
}

// fetchTOC fetches table and split with one request.
func (r *registry) fetchTOC(
	ctx context.Context, p *partialBlob, at tocPosition, report func(),
) (files []tocFile, err error) {
	err = r.receive(ctx, p, ranges{{at.toc.From, at.split.To}}, report, func(Range) error {
		table, split := make([]byte, at.toc.To-at.toc.From), make([]byte, at.split.To-at.split.From)
		if _, err := p.f.ReadAt(table, at.toc.From); err != nil {
			return err
		}
		if _, err := p.f.ReadAt(split, at.split.From); err != nil {
			return err
		}
		if hashBytes(table).String() != at.sum {
			return fmt.Errorf("table of blob %s: %w", p.d.Digest, ErrDigest)
		}
		var splitSum string
		if files, splitSum, err = parseTOC(table, at.toc.From); err != nil {
			return err
		}
		if splitSum == "" { // older Podmans name none, and then anybody may have written it
			return errFullPullNeeded
		}
		if hashBytes(split).String() != splitSum {
			return fmt.Errorf("split of blob %s: %w", p.d.Digest, ErrDigest)
		}
		return nil
	})
	return files, err
}

// canFallBack says whether a layer that could not be rebuilt is to be pulled whole: not when this machine fails, for then that
// fails, too. Where nobody answers, a proxy may only dislike ranges.
func canFallBack(ctx context.Context, err error) bool {
	return ctx.Err() == nil && !errors.As(err, new(*fs.PathError))
}

// coalesce are ranges in order, those that lie near each other made one.
func (r ranges) coalesce(gap int64) (joined ranges) {
	for _, one := range r {
		if last := len(joined) - 1; last >= 0 && one.From-joined[last].To <= gap {
			joined[last].To = one.To
		} else {
			joined = append(joined, one)
		}
	}
	return joined
}
