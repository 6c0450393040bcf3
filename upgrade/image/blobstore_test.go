package image

import (
	"io"
	"io/fs"
	"os"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// storePartial stores part of a blob in a cache.
func storePartial(t *testing.T, cache string, d v1.Descriptor, at Range, text string) {
	t.Helper()
	c, err := openCache(cache)
	require.NoError(t, err)
	p, err := c.openPartial(d)
	require.NoError(t, err)
	require.EqualValues(t, at.To-at.From, len(text))
	_, err = p.WriteAt([]byte(text), at.From)
	require.NoError(t, err)
	require.NoError(t, p.close())
}

func TestBlobStore_ReportsPartialRanges(t *testing.T) {
	const text = "0123456789"
	d := v1.Descriptor{Digest: hashBytes([]byte(text)), Size: int64(len(text))}
	dir := t.TempDir()
	held := OpenBlobStore(dir)
	_, _, err := held.Ranges(d.Digest)
	require.ErrorIs(t, err, fs.ErrNotExist)

	storePartial(t, dir, d, Range{2, 4}, "23")
	storePartial(t, dir, d, Range{7, 9}, "78")
	got, size, err := held.Ranges(d.Digest)
	require.NoError(t, err)
	require.EqualValues(t, 10, size)
	require.Equal(t, []Range{{2, 4}, {7, 9}}, got)

	b := make([]byte, 2)
	n, err := held.ReadAt(d.Digest, b, 7)
	require.NoError(t, err)
	require.Equal(t, "78", string(b[:n]))
	_, err = held.ReadAt(d.Digest, b, 3)
	require.ErrorIs(t, err, fs.ErrNotExist, "half of it is a hole")

	c, err := openCache(dir)
	require.NoError(t, err)
	p, err := c.openPartial(d)
	require.NoError(t, err)
	for _, hole := range p.received.missing(p.fullRange()) {
		_, err := p.WriteAt([]byte(text[hole.From:hole.To]), hole.From)
		require.NoError(t, err)
	}
	require.NoError(t, p.finish())
	require.NoError(t, p.close())
	got, _, err = held.Ranges(d.Digest)
	require.NoError(t, err)
	require.Equal(t, []Range{{0, 10}}, got)
	n, err = held.ReadAt(d.Digest, b, 9)
	require.ErrorIs(t, err, io.EOF)
	require.Equal(t, "9", string(b[:n]))
	left, err := os.ReadDir(dir + "/partial")
	require.NoError(t, err)
	require.Empty(t, left)
}

func TestBlobStore_RejectsPathInDigest(t *testing.T) {
	_, _, err := OpenBlobStore(t.TempDir()).Ranges(v1.Hash{Algorithm: "sha256", Hex: "../../../etc/passwd"})
	require.ErrorIs(t, err, ErrMalformed)
}

func TestRanges_TrackAddedBytes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const size = 40
		var model [size]bool
		var held ranges
		span := func(label string) Range {
			from := rapid.Int64Range(0, size-1).Draw(t, label)
			return Range{from, rapid.Int64Range(from+1, size).Draw(t, label+" end")}
		}
		for range rapid.IntRange(0, 12).Draw(t, "additions") {
			more := span("added")
			held = held.with(more)
			for i := more.From; i < more.To; i++ {
				model[i] = true
			}
		}
		if !held.isValid(size) {
			t.Fatalf("not in order: %v", held)
		}
		asked := span("asked")
		missing := held.missing(asked)
		if !missing.isValid(size) {
			t.Fatalf("not in order: %v", missing)
		}
		for i := asked.From; i < asked.To; i++ {
			if missing.covers(Range{i, i + 1}) == model[i] || held.covers(Range{i, i + 1}) != model[i] {
				t.Fatalf("byte %d of %v, missing %v", i, held, missing)
			}
		}
	})
}
