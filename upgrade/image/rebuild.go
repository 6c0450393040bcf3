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
	// farApart is how many bytes that nobody needs cost more than one more request: 25 ms at 10 Mbit/s.
	farApart = 32 << 10
	// mostOf a blob, in percent: who needs more of it than this takes it whole, in one request.
	mostOf = 75
)

// rebuilt is a layer that was not pulled whole. Its tar is made of files that this machine has, and of ranges of the
// blob.
type rebuilt struct {
	held  *Held
	blob  v1.Hash
	split Range
	limit int64 // of what the split may unpack to
	files map[string]rebuiltFile
}

type rebuiltFile struct {
	size  int64
	parts []part
	// listed is the digest under which a tree of this machine lists all of the file; "" if the file is made of pieces.
	listed string
}

// part is a piece of a file, or all of it.
type part struct {
	piece
	near place // else it is in the blob
}

func (p part) fromBlob() bool { return p.near.dir == "" && !p.hole }

// open returns the layer's tar. Whoever reads it has to compare its digest: the table may have lied.
func (l *rebuilt) open() *rebuiltTar {
	t := &rebuiltTar{}
	t.written = stream(func(w io.Writer) error { return l.write(context.Background(), &placedWriter{Writer: w}, t) })
	return t
}

func (l *rebuilt) write(ctx context.Context, w *placedWriter, t *rebuiltTar) error {
	f, has, err := l.held.open(l.blob)
	if err != nil {
		return err
	}
	defer f.Close()
	if !has.Held.cover(l.split) {
		return fmt.Errorf("blob %s: %w", l.blob, fs.ErrNotExist)
	}
	z, err := newPieceReader(f)
	if err != nil {
		return err
	}
	defer z.Close()
	written, trees := map[string]bool{}, newRoots()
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
		if file.listed != "" {
			t.listed.Store(Range{w.n, w.n + file.size}, file.listed)
		}
		for _, p := range file.parts {
			var err error
			switch {
			case p.hole:
				_, err = io.CopyN(w, nothing{}, p.size)
			case p.fromBlob():
				err = z.copyTo(w, p.piece)
			default:
				err = trees.copyTo(w, p.near, p.size)
			}
			if err != nil {
				return fmt.Errorf("%s: %w", sanitize.Truncate(e.name()), err)
			}
		}
		return nil
	})
}

// nothing is zeros without end.
type nothing struct{}

func (nothing) Read(p []byte) (int, error) { clear(p); return len(p), nil }

// pieceReader unpacks pieces of a blob.
type pieceReader struct {
	blob io.ReaderAt
	*zstd.Decoder
}

func newPieceReader(blob io.ReaderAt) (*pieceReader, error) {
	z, err := newDecoder(nil)
	return &pieceReader{blob, z}, err
}

// copyTo writes a piece. However much its frame unpacks to, no more than the size of the piece is unpacked.
func (z *pieceReader) copyTo(w io.Writer, p piece) error {
	if err := z.Reset(io.NewSectionReader(z.blob, p.at.From, p.at.To-p.at.From)); err != nil {
		return damaged(err)
	}
	if _, err := io.CopyN(w, z, p.size); errors.Is(err, io.EOF) {
		return fmt.Errorf("%w: a chunk is shorter than announced", ErrMalformed)
	} else if err != nil {
		return damaged(err)
	}
	return nil
}

func (z *pieceReader) check(p piece) error {
	sum := sha256.New()
	if err := z.copyTo(sum, p); err != nil {
		return fmt.Errorf("%w: %w", ErrDigest, err)
	}
	if got := digestText(sum.Sum(nil)); got != p.digest {
		return fmt.Errorf("bytes %d to %d: %w: they hold %s, announced was %s",
			p.at.From, p.at.To, ErrDigest, got, sanitize.Truncate(p.digest))
	}
	return nil
}

// errWhole says that a blob is better pulled whole.
var errWhole = errors.New("most of the blob is needed")

// rebuild pulls of a layer what this machine does not have. Whatever is wrong with its table is a reason to pull the
// blob whole, and no more than that (gaveUp). Whoever reads the layer compares its digest, and tells of a wrong one (doubt).
func (r *registry) rebuild(ctx context.Context, p *partial, l layer, at tablePlace, told func()) (err error) {
	files, err := r.readTable(ctx, p, at, told)
	if err != nil {
		return err
	}
	whole, err := r.near.whole(ctx, files, r.doubts > 0)
	if err != nil {
		return err
	}
	made := &rebuilt{
		held: &r.cache.Held, blob: l.blob.Digest, split: at.split, limit: l.blob.Size*maxGrowth + tarRoom,
		files: map[string]rebuiltFile{},
	}
	var pieces []piece
	var wanted ranges
	for _, f := range files {
		file := rebuiltFile{size: f.size}
		if found, ok := whole[f.digest]; ok {
			file.parts, file.listed = []part{{piece{size: f.size}, found}}, f.digest
			made.files[f.name] = file
			continue
		}
		if len(f.pieces) > 1 {
			if err := r.near.learn(ctx, f.name); err != nil {
				return err
			}
		}
		for _, piece := range f.pieces {
			one := part{piece, r.near.chunks[piece.digest]}
			if file.parts = append(file.parts, one); one.fromBlob() {
				pieces, wanted = append(pieces, piece), append(wanted, piece.at)
			}
		}
		made.files[f.name] = file
	}
	wanted = wanted.joined(farApart)
	if missing := wanted.bytes(); missing > l.blob.Size/100*mostOf {
		return errWhole
	}
	z, err := newPieceReader(p.f)
	if err != nil {
		return err
	}
	defer z.Close()
	err = r.receive(ctx, p, wanted, told, func(at Range) error {
		first, _ := slices.BinarySearchFunc(pieces, at.From, func(p piece, from int64) int {
			return cmp.Compare(p.at.From, from)
		})
		for _, piece := range pieces[first:] {
			if piece.at.From >= at.To {
				break
			}
			if err := z.check(piece); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil || p.held.cover(p.whole()) {
		return err
	}
	r.rebuilt[l.blob.Digest] = made
	return nil
}

// doubt has layers made anew that were not what their digests say: first without the files here that are not what their
// tree lists, and then of whole blobs. It returns false when there is nothing left to doubt.
func (r *registry) doubt() bool {
	if len(r.rebuilt) == 0 {
		return false
	}
	r.doubts++
	clear(r.rebuilt)
	return true
}

// readTable fetches table and split with one request.
func (r *registry) readTable(
	ctx context.Context, p *partial, at tablePlace, told func(),
) (files []tableContent, err error) {
	err = r.receive(ctx, p, ranges{{at.table.From, at.split.To}}, told, func(Range) error {
		table, split := make([]byte, at.table.To-at.table.From), make([]byte, at.split.To-at.split.From)
		if _, err := p.f.ReadAt(table, at.table.From); err != nil {
			return err
		}
		if _, err := p.f.ReadAt(split, at.split.From); err != nil {
			return err
		}
		if sha256Of(table).String() != at.sum {
			return fmt.Errorf("table of blob %s: %w", p.d.Digest, ErrDigest)
		}
		var splitSum string
		if files, splitSum, err = readTable(table, at.table.From); err != nil {
			return err
		}
		if splitSum == "" { // older Podmans name none, and then anybody may have written it
			return errWhole
		}
		if sha256Of(split).String() != splitSum {
			return fmt.Errorf("split of blob %s: %w", p.d.Digest, ErrDigest)
		}
		return nil
	})
	return files, err
}

// gaveUp says whether a layer that could not be rebuilt is to be pulled whole: not when this machine fails, for then that
// fails, too. Where nobody answers, a proxy may only dislike ranges.
func gaveUp(ctx context.Context, err error) bool {
	return ctx.Err() == nil && !errors.As(err, new(*fs.PathError))
}

// joined are ranges in order, those that lie near each other made one.
func (r ranges) joined(near int64) (joined ranges) {
	for _, one := range r {
		if last := len(joined) - 1; last >= 0 && one.From-joined[last].To <= near {
			joined[last].To = one.To
		} else {
			joined = append(joined, one)
		}
	}
	return joined
}
