package image

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

// localTree returns a local tree with a file list.
func localTree(t testing.TB, files map[string]string) Tree {
	t.Helper()
	tree := Tree{t.TempDir(), "sums"}
	var sums strings.Builder
	for name, body := range files {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(tree.Dir, name)), 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(tree.Dir, name), []byte(body), 0o600))
		fmt.Fprintf(&sums, "%s  /%s\n", digestOf([]byte(body)), name)
	}
	require.NoError(t, os.WriteFile(filepath.Join(tree.Dir, tree.Sums), []byte(sums.String()), 0o600))
	return tree
}

// chunkedLayout returns a layout with one zstd:chunked layer. corrupt may modify the stored blob.
func chunkedLayout(t testing.TB, layer []byte, corrupt func(blob []byte, annotations map[string]string) []byte) string {
	t.Helper()
	var blob bytes.Buffer
	annotations, _, err := writeChunked(t.Context(), &blob, bytes.NewReader(layer))
	require.NoError(t, err)
	stored := blob.Bytes()
	if corrupt != nil {
		stored = corrupt(stored, annotations)
	}
	out := t.TempDir()
	writeIndex(t, out, imageSpec{
		platform: "linux/amd64", pack: func([]byte) []byte { return stored },
		edit: func(m *v1.Manifest, _ *v1.ConfigFile) {
			m.Layers[0].MediaType, m.Layers[0].Annotations = types.OCILayerZStd, annotations
		},
	}.writeBlobs(t, out, layer))
	return out
}

// metered counts the bytes of blobs that a registry sends.
func metered(sent *atomic.Int64) func(http.Handler) http.Handler {
	return func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/blobs/") {
				w = meteredWriter{w, sent}
			}
			next.ServeHTTP(w, r)
		})
	}
}

type meteredWriter struct {
	http.ResponseWriter
	sent *atomic.Int64
}

func (m meteredWriter) Write(p []byte) (int, error) {
	m.sent.Add(int64(len(p)))
	return m.ResponseWriter.Write(p)
}

// smallSystem returns the files of a small system, and a function that tars them.
func smallSystem(t testing.TB) (files map[string]string, layer func(map[string]string) []byte) {
	files = map[string]string{"usr/bin/k3s": noise(400 << 10)}
	for i := range 35 {
		files[fmt.Sprintf("usr/lib/%02d", i)] = noise(20<<10 + i)
	}
	return files, func(files map[string]string) []byte {
		var all []file
		for i := range 35 {
			name := fmt.Sprintf("usr/lib/%02d", i)
			all = append(all, file{name: name, body: files[name]})
		}
		all = append(all, file{name: "usr/bin/k3s", body: files["usr/bin/k3s"], mode: 0o755}, file{name: "usr/none"})
		return tarOf(t, all...)
	}
}

func TestDeltaPull_FetchesOnlyChanges(t *testing.T) {
	systemtest.Needs(t, "root")
	files, layer := smallSystem(t)
	tree := localTree(t, files)
	next := maps.Clone(files)
	next["usr/lib/07"] = "another " + files["usr/lib/07"]
	k3s := files["usr/bin/k3s"]
	next["usr/bin/k3s"] = k3s[:200<<10] + "a fix" + k3s[200<<10:]
	layout := chunkedLayout(t, append(layer(next), make([]byte, 5000)...), nil) // some tars are padded
	var sent atomic.Int64
	host := startRegistry(t, metered(&sent))
	push(t, layout, host, "v2")

	i := open(t, "oci:"+host+"/os:v2", Options{Insecure: true, Cache: t.TempDir()})
	i.Reuse(tree)
	require.NoError(t, i.Pull(t.Context()))
	moved := sent.Load()
	require.Less(t, moved, i.layers[0].blob.Size/4)
	to := t.TempDir()
	require.NoError(t, i.Unpack(t.Context(), to, nil))
	require.Equal(t, moved, sent.Load())
	next["usr/none"] = ""
	got := listTree(t, to)
	maps.DeleteFunc(got, func(_, text string) bool { return text == "dir" })
	require.Equal(t, next, got)
	requireSums(t, i, to, next)
}

func TestDeltaPull_RefetchesCorruptLocalFile(t *testing.T) {
	systemtest.Needs(t, "root")
	files, layer := smallSystem(t)
	tree := localTree(t, files)
	require.NoError(t, os.WriteFile(filepath.Join(tree.Dir, "usr/lib/03"), []byte(noise(20<<10+2)+"x"), 0o600))
	require.NoError(t, os.Remove(filepath.Join(tree.Dir, "usr/lib/04")))
	require.NoError(t, os.WriteFile(filepath.Join(tree.Dir, "usr/lib/05"), make([]byte, 20<<10+5), 0o600)) // same size as before
	var sent atomic.Int64
	host := startRegistry(t, metered(&sent))
	push(t, chunkedLayout(t, layer(files), nil), host, "v2")
	i := open(t, "oci:"+host+"/os:v2", Options{Insecure: true})
	i.Reuse(tree)
	to := t.TempDir()
	require.NoError(t, i.Unpack(t.Context(), to, nil))
	require.Len(t, i.blobs.(*registry).rebuilt, 1)
	require.Less(t, sent.Load(), i.layers[0].blob.Size/4)
	require.Equal(t, files["usr/lib/03"], listTree(t, to)["usr/lib/03"])
	require.Equal(t, files["usr/lib/05"], listTree(t, to)["usr/lib/05"])
	requireSums(t, i, to, files)
}

func TestDeltaPull_SkipsHostWithBadChunks(t *testing.T) {
	systemtest.Needs(t, "root")
	files, layer := smallSystem(t)
	tree := localTree(t, files)
	files["usr/lib/07"], files["usr/lib/31"] = noise(9<<10), noise(8<<10)
	layout := chunkedLayout(t, layer(files), nil)
	wrong := startRegistry(t, faultyRegistry(func(w http.ResponseWriter, r *http.Request, next http.Handler) bool {
		rec := recordResponse(next, r)
		if rec.Code != http.StatusPartialContent {
			return false
		}
		maps.Copy(w.Header(), rec.Header())
		w.WriteHeader(rec.Code)
		data := rec.Body.Bytes()
		data[len(data)/2] ^= 1
		_, _ = w.Write(data)
		return true
	}))
	var sent atomic.Int64
	home := startRegistry(t, metered(&sent))
	push(t, layout, wrong, "v2")
	push(t, layout, home, "v2")
	i := open(t, "oci:"+home+"/os:v2", Options{Insecure: true, Mirrors: []string{wrong}})
	i.Reuse(tree)
	to := t.TempDir()
	require.NoError(t, i.Unpack(t.Context(), to, nil))
	require.Equal(t, files["usr/lib/07"], listTree(t, to)["usr/lib/07"])
	require.Less(t, sent.Load(), i.layers[0].blob.Size/4)
}

// rewriteTOC returns a function that rewrites a blob's TOC and split with edit.
func rewriteTOC(
	t testing.TB, edit func(*toc, *[]splitEntry),
) func(blob []byte, annotations map[string]string) []byte {
	return func(blob []byte, annotations map[string]string) []byte {
		at, found := parseTOCPosition(annotations, int64(len(blob)))
		require.True(t, found)
		plain, err := Decompress(bytes.NewReader(blob[at.toc.From:at.toc.To]))
		require.NoError(t, err)
		raw, err := io.ReadAll(plain)
		require.NoError(t, err)
		var lines []splitEntry
		require.NoError(t, eachSplit(bytes.NewReader(blob[at.split.From:at.split.To]), 1<<30, func(e splitEntry) error {
			lines = append(lines, e)
			return nil
		}))
		out := bytes.NewBuffer(bytes.Clone(blob[:at.toc.From-8]))
		c := &chunkedWriter{out: offsetWriter{out, int64(out.Len())}}
		c.splitZ, err = newEncoder(&c.split)
		require.NoError(t, err)
		require.NoError(t, json.Unmarshal(raw, &c.toc))
		edit(&c.toc, &lines)
		for _, line := range lines {
			require.NoError(t, c.writeSplitEntry(line))
		}
		write := c.finish
		if c.toc.SplitSum == "" { // as older Podman versions write it
			require.NoError(t, c.splitZ.Close())
			write = c.writeTrailer
		}
		changed, err := write()
		require.NoError(t, err)
		maps.Copy(annotations, changed)
		return out.Bytes()
	}
}

// These are known attacks on containers/storage and containers/image (by issue number), and variants. A malicious TOC
// may waste time, but the result must match the image's configuration.
func TestDeltaPull_FallsBackOnMaliciousTOC(t *testing.T) {
	systemtest.Needs(t, "root")
	files, layer := smallSystem(t)
	tree := localTree(t, files)
	files["usr/lib/07"] = noise(9 << 10)
	fileIn := func(c *toc, name string) *tocEntry {
		for i := range c.Entries {
			if c.Entries[i].Name == name {
				return &c.Entries[i]
			}
		}
		return nil
	}
	setuid := func(lines *[]splitEntry) {
		for i, line := range *lines {
			if at := bytes.Index(line.Payload, []byte("usr/bin/k3s\x00")); at >= 0 {
				h := (*lines)[i].Payload[at : at+512]
				copy(h[100:], "0004755\x00") // the mode
				sum := 0
				copy(h[148:], "        ")
				for _, b := range h {
					sum += int(b)
				}
				copy(h[148:], fmt.Sprintf("%06o\x00 ", sum))
			}
		}
	}
	for name, corrupt := range map[string]func(*toc, *[]splitEntry){
		"#2014: the split makes a file setuid": func(_ *toc, lines *[]splitEntry) {
			setuid(lines)
		},
		"#1888: unauthenticated split": func(c *toc, lines *[]splitEntry) { c.SplitSum = ""; setuid(lines) },
		"container-libs#391: other padding": func(_ *toc, lines *[]splitEntry) {
			last := &(*lines)[len(*lines)-1]
			last.Payload = last.Payload[:512]
		},
		"another file of this machine": func(c *toc, _ *[]splitEntry) {
			a, b := fileIn(c, "usr/lib/00"), fileIn(c, "usr/lib/01")
			a.Digest, a.Size = b.Digest, b.Size
		},
		"overlapping ranges": func(c *toc, _ *[]splitEntry) {
			fileIn(c, "usr/lib/08").Offset = fileIn(c, "usr/lib/07").Offset
		},
		"a range past the end": func(c *toc, _ *[]splitEntry) {
			fileIn(c, "usr/bin/k3s").EndOffset = 1 << 40
		},
		"a negative range": func(c *toc, _ *[]splitEntry) {
			fileIn(c, "usr/lib/00").Offset = -5
		},
		"a file of a terabyte": func(c *toc, _ *[]splitEntry) {
			f := fileIn(c, "usr/lib/07")
			f.Size = 1 << 40
		},
		"a negative file size": func(c *toc, _ *[]splitEntry) {
			fileIn(c, "usr/lib/07").Size = -1
		},
		"too many chunks for their file": func(c *toc, _ *[]splitEntry) {
			fileIn(c, "usr/bin/k3s").ChunkSize++
		},
		"chunks of an empty file": func(c *toc, _ *[]splitEntry) {
			fileIn(c, "usr/bin/k3s").Type = "dir"
		},
		"a false hole": func(c *toc, _ *[]splitEntry) {
			fileIn(c, "usr/lib/07").ChunkType = typeHole
		},
		"a file twice in the table": func(c *toc, _ *[]splitEntry) {
			fileIn(c, "usr/lib/07").Name = "usr/lib/08"
		},
		"a file repeated in the split": func(_ *toc, lines *[]splitEntry) {
			l := *lines
			*lines = append(l, l[1], l[1], l[1])
		},
		"a future version": func(c *toc, _ *[]splitEntry) {
			c.Version = 2
		},
		"an oversized table": func(c *toc, _ *[]splitEntry) {
			c.Entries[0].Linkname = strings.Repeat("x", maxTOCSize)
		},
		"a split that unpacks to gigabytes": func(_ *toc, lines *[]splitEntry) {
			for range 30 {
				*lines = append(*lines, splitEntry{Type: splitBytes, Payload: make([]byte, 2<<20)})
			}
		},
		"an unbounded header": func(_ *toc, lines *[]splitEntry) {
			(*lines)[0].Payload = make([]byte, maxSplitLine)
		},
	} {
		t.Run(name, func(t *testing.T) {
			host := startRegistry(t, nil)
			push(t, chunkedLayout(t, layer(files), rewriteTOC(t, corrupt)), host, "v2")
			i := open(t, "oci:"+host+"/os:v2", Options{Insecure: true})
			i.Reuse(tree)
			to := t.TempDir()
			require.NoError(t, i.Unpack(t.Context(), to, nil))
			require.Empty(t, i.blobs.(*registry).rebuilt, "it was pulled whole")
			require.Equal(t, files["usr/lib/07"], listTree(t, to)["usr/lib/07"])
			st, err := os.Stat(filepath.Join(to, "usr/bin/k3s"))
			require.NoError(t, err)
			require.Zero(t, st.Mode()&os.ModeSetuid)
			requireSums(t, i, to, files)
		})
	}
}

// containers/storage#1627: a layer that claimed another's digest replaced it in the store.
func TestDeltaPull_RejectsForgedLayerDigest(t *testing.T) {
	files, layer := smallSystem(t)
	tree := localTree(t, files)
	good := layer(files)
	files["usr/lib/07"] = "evil"
	out := chunkedLayout(t, layer(files), nil)
	raw, err := os.ReadFile(filepath.Join(out, "index.json"))
	require.NoError(t, err)
	var index v1.IndexManifest
	require.NoError(t, json.Unmarshal(raw, &index))
	raw, err = os.ReadFile(filepath.Join(out, "blobs/sha256", index.Manifests[0].Digest.Hex))
	require.NoError(t, err)
	var m v1.Manifest
	require.NoError(t, json.Unmarshal(raw, &m))
	w := blobWriter{filepath.Join(out, "blobs/sha256")}
	m.Config, err = w.putJSON(types.OCIConfigJSON, v1.ConfigFile{
		OS: "linux", Architecture: "amd64", RootFS: v1.RootFS{Type: "layers", DiffIDs: []v1.Hash{hashBytes(good)}},
	})
	require.NoError(t, err)
	d, err := w.putJSON(types.OCIManifestSchema1, m)
	require.NoError(t, err)
	writeIndex(t, out, d)
	host := startRegistry(t, nil)
	push(t, out, host, "v2")
	i := open(t, "oci:"+host+"/os:v2", Options{Insecure: true})
	i.Reuse(tree)
	require.ErrorIs(t, i.Unpack(t.Context(), t.TempDir(), nil), ErrDigest)
}

// A frame may decompress to gigabytes, so only the chunk's declared size is read.
func TestChunkReader_StopsAtDeclaredSize(t *testing.T) {
	var bomb bytes.Buffer
	z, err := newEncoder(&bomb)
	require.NoError(t, err)
	_, err = io.CopyN(z, zeroReader{}, 1<<30)
	require.NoError(t, errors.Join(err, z.Close()))
	r, err := newChunkReader(bytes.NewReader(bomb.Bytes()))
	require.NoError(t, err)
	defer r.Close()
	var got bytes.Buffer
	require.NoError(t, r.copyTo(&got, blobChunk{at: Range{0, int64(bomb.Len())}, size: 10}))
	require.Equal(t, 10, got.Len())
}

// The sample was written by skopeo 1.18 of Debian 13 (`skopeo copy --dest-compress-format zstd:chunked`).
func TestDeltaPull_MatchesPodmanChunking(t *testing.T) {
	systemtest.Needs(t, "root")
	const sample = "testdata/podman"
	host := startRegistry(t, nil)
	push(t, sample, host, "v1")
	i := open(t, "oci:"+host+"/os:v1", Options{Insecure: true})
	whole := t.TempDir()
	require.NoError(t, i.Unpack(t.Context(), whole, nil))
	files := listTree(t, whole)
	near := map[string]string{"again": files["again"] + "one more"}
	for _, name := range []string{"usr/holes", "usr/LICENSE", "etc/os-release"} {
		near[name] = files[name]
	}

	i = open(t, "oci:"+host+"/os:v1", Options{Insecure: true})
	i.Reuse(localTree(t, near))
	again := t.TempDir()
	require.NoError(t, i.Unpack(t.Context(), again, nil))
	require.Len(t, i.blobs.(*registry).rebuilt, 1)
	require.Equal(t, files, listTree(t, again))

	blob, err := os.ReadFile(filepath.Join(sample, "blobs/sha256", i.layers[0].blob.Digest.Hex))
	require.NoError(t, err)
	plain, err := Decompress(bytes.NewReader(blob))
	require.NoError(t, err)
	var ours bytes.Buffer
	annotations, _, err := writeChunked(t.Context(), &ours, plain)
	require.NoError(t, err)
	read := func(blob []byte, annotations map[string]string) (c toc) {
		at, found := parseTOCPosition(annotations, int64(len(blob)))
		require.True(t, found)
		plain, err := Decompress(bytes.NewReader(blob[at.toc.From:at.toc.To]))
		require.NoError(t, err)
		require.NoError(t, json.NewDecoder(plain).Decode(&c))
		for i := range c.Entries {
			c.Entries[i].Offset, c.Entries[i].EndOffset = 0, 0
			if at := c.Entries[i].ModTime; at != nil {
				c.Entries[i].ModTime = tocTime(*at)
			}
		}
		c.SplitSum = ""
		return c
	}
	require.Equal(t, read(blob, i.layers[0].blob.Annotations), read(ours.Bytes(), annotations))
}

func FuzzTable(f *testing.F) {
	var blob bytes.Buffer
	annotations, _, err := writeChunked(f.Context(), &blob,
		bytes.NewReader(tarOf(f, file{name: "x", body: "1"}, file{name: "y", body: noise(200 << 10)})))
	require.NoError(f, err)
	at, _ := parseTOCPosition(annotations, int64(blob.Len()))
	for _, part := range []Range{at.toc, at.split} {
		plain, err := Decompress(bytes.NewReader(blob.Bytes()[part.From:part.To]))
		require.NoError(f, err)
		data, err := io.ReadAll(plain)
		require.NoError(f, err)
		f.Add(data, annotations[annotationTOC], annotations[annotationSplit])
	}
	z, err := zstd.NewWriter(nil)
	require.NoError(f, err)
	f.Fuzz(func(t *testing.T, data []byte, table, split string) {
		const size = 1 << 20
		if at, found := parseTOCPosition(map[string]string{annotationTOC: table, annotationSplit: split}, size); found &&
			!(ranges{at.toc, {at.split.From + 1, at.split.To}}).isValid(size) {
			t.Fatalf("%+v is outside the blob", at)
		}
		packed := z.EncodeAll(data, nil)
		_ = eachSplit(bytes.NewReader(packed), size, func(splitEntry) error { return nil })
		files, _, err := parseTOC(packed, size)
		if err != nil {
			return
		}
		last := int64(0)
		for _, f := range files {
			sum := int64(0)
			for _, p := range f.chunks {
				if p.at.From < last || p.at.To > size || p.size <= 0 {
					t.Fatalf("%s: %+v after %d", f.name, p, last)
				}
				last, sum = p.at.To, sum+p.size
			}
			if sum != f.size {
				t.Fatalf("%s: pieces of %d bytes, and it has %d", f.name, sum, f.size)
			}
		}
	})
}

// A machine has up to four copies of its image: the running system and the slots.
func TestLocalIndex_DeduplicatesFilesAcrossTrees(t *testing.T) {
	same := map[string]string{"usr/bin/x": "1", "usr/bin/copy": "1"}
	n := newLocalIndex([]Tree{localTree(t, same), localTree(t, same), localTree(t, map[string]string{"usr/bin/x": "2"})})
	require.Len(t, n.names["usr/bin/x"], 2)
	require.Len(t, n.files, 2)
}
