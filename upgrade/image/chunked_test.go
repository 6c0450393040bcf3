package image

import (
	"archive/tar"
	"bytes"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// splitChunks returns the chunks of data, and checks that exactly the holes are reported as such.
func splitChunks(t require.TestingT, data string) (all []string) {
	c := newChunker(strings.NewReader(data))
	for {
		var b strings.Builder
		size, hole, err := c.next(&b)
		if err != nil {
			require.ErrorIs(t, err, io.EOF)
			return all
		}
		require.EqualValues(t, b.Len(), size)
		require.Equal(t, hole, b.Len() >= minHoleSize && strings.Trim(b.String(), "\x00") == "")
		all = append(all, b.String())
	}
}

func TestChunker_ChangeMovesOnlyAdjacentBoundaries(t *testing.T) {
	data := noise(2 << 20)
	before := splitChunks(t, data)
	require.Greater(t, len(before), 10)
	at := len(data) / 2
	after := splitChunks(t, data[:at]+"one word more"+data[at:])
	known := map[string]bool{}
	for _, chunk := range before {
		known[chunk] = true
	}
	changed := 0
	for _, chunk := range after {
		if !known[chunk] {
			changed++
		}
	}
	require.LessOrEqual(t, changed, 2)
}

func TestChunker_CoversFileAndSeparatesHoles(t *testing.T) {
	require.Equal(t, []int{3, 70000, 2, 1 << 10}, lengths(splitChunks(t,
		"one"+strings.Repeat("\x00", 70000)+"by"+strings.Repeat("\x00", 1<<10))))
	require.Equal(t, []int{4 + 1023}, lengths(splitChunks(t, "four"+strings.Repeat("\x00", 1023))))
	rapid.Check(t, func(t *rapid.T) {
		var b strings.Builder
		for range rapid.IntRange(0, 8).Draw(t, "parts") {
			b.WriteString(noise(rapid.IntRange(0, 100_000).Draw(t, "noise")))
			b.WriteString(strings.Repeat("\x00", rapid.IntRange(0, 100_000).Draw(t, "zeros")))
		}
		if strings.Join(splitChunks(t, b.String()), "") != b.String() {
			t.Fatal("the chunks are not the file")
		}
	})
}

func lengths(all []string) (n []int) {
	for _, one := range all {
		n = append(n, len(one))
	}
	return n
}

// A reader that does not know zstd:chunked must see an ordinary tar.zst.
func TestWriteChunked_IsOrdinaryTarZstd(t *testing.T) {
	layer := tarOf(t, dir("etc/"), file{name: "etc/x", body: "1"}, file{name: "empty"}, symlink("l", "etc/x"),
		file{name: "large", body: noise(300 << 10)}, file{name: "naïve\xff", body: "name"})
	layer = append(layer, make([]byte, 3000)...) // some tars are padded
	var blob, again bytes.Buffer
	annotations, diffID, err := writeChunked(t.Context(), &blob, bytes.NewReader(layer))
	require.NoError(t, err)
	require.Equal(t, hashBytes(layer), diffID)
	plain, err := Decompress(bytes.NewReader(blob.Bytes()))
	require.NoError(t, err)
	got, err := io.ReadAll(plain)
	require.NoError(t, err)
	require.True(t, bytes.Equal(layer, got))
	_, _, err = writeChunked(t.Context(), &again, bytes.NewReader(layer))
	require.NoError(t, err)
	require.True(t, bytes.Equal(blob.Bytes(), again.Bytes()), "the same layer is the same blob")

	at, found := parseTOCPosition(annotations, int64(blob.Len()))
	require.True(t, found)
	files, _, err := parseTOC(blob.Bytes()[at.toc.From:at.toc.To], at.toc.From)
	require.NoError(t, err)
	require.Len(t, files, 3)
}

func TestWriteChunked_RejectsUnrepresentableLayers(t *testing.T) {
	var global bytes.Buffer
	w := tar.NewWriter(&global)
	require.NoError(t, w.WriteHeader(&tar.Header{
		Typeflag: tar.TypeXGlobalHeader, PAXRecords: map[string]string{"comment": "by git archive"},
	}))
	require.NoError(t, w.Close())
	for _, layer := range [][]byte{global.Bytes(), tarOf(t, file{name: "x", body: "1"}, file{name: "x", body: "2"})} {
		_, _, err := writeChunked(t.Context(), io.Discard, bytes.NewReader(layer))
		require.ErrorIs(t, err, errNoTOC)
	}
}
