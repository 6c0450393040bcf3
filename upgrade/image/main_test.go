package image

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	fake "github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/stretchr/testify/require"
)

// testTiming retries without delay.
var testTiming = timing{stall: 30 * time.Second, backoff: time.Millisecond}

// file is one entry of a tar under construction.
type file struct {
	name, body string
	kind       byte
	link       string
	mode       int64
	pax        map[string]string
	major      int64
}

func tarOf(t testing.TB, files ...file) []byte {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, f := range files {
		h := &tar.Header{
			Name: f.name, Typeflag: f.kind, Linkname: f.link, Mode: f.mode, PAXRecords: f.pax, Devmajor: f.major,
			ModTime: time.Unix(1000, 0), Format: tar.FormatPAX,
		}
		if h.Typeflag == 0 {
			h.Typeflag, h.Size = tar.TypeReg, int64(len(f.body))
		}
		if h.Mode == 0 {
			h.Mode = 0o755
		}
		require.NoError(t, w.WriteHeader(h))
		if h.Typeflag == tar.TypeReg {
			_, err := w.Write([]byte(f.body))
			require.NoError(t, err)
		}
	}
	require.NoError(t, w.Close())
	return b.Bytes()
}

func dir(name string) file         { return file{name: name, kind: tar.TypeDir} }
func symlink(name, to string) file { return file{name: name, kind: tar.TypeSymlink, link: to} }
func hardlink(name, to string) file {
	return file{name: name, kind: tar.TypeLink, link: to}
}

func gzipped(t testing.TB, data []byte) []byte {
	t.Helper()
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, err := w.Write(data)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return b.Bytes()
}

// layoutOf writes an OCI layout of the layers (uncompressed tars), and returns its directory and manifest digest.
func layoutOf(t testing.TB, platform string, layers ...[]byte) (string, v1.Hash) {
	t.Helper()
	return announcedLayout(t, platform, nil, layers...)
}

// announcedLayout is like layoutOf, with declared sizes for the first layers.
func announcedLayout(t testing.TB, platform string, announced []string, layers ...[]byte) (string, v1.Hash) {
	t.Helper()
	out := t.TempDir()
	d := imageSpec{platform: platform, edit: func(m *v1.Manifest, _ *v1.ConfigFile) {
		for n, bytes := range announced {
			m.Layers[n].Annotations = map[string]string{annotationBytes: bytes}
		}
	}}.writeBlobs(t, out, layers...)
	require.NoError(t, writeLayout(out, d))
	return out, d.Digest
}

// imageSpec describes a test image.
type imageSpec struct {
	platform string                             // empty for no platform
	pack     func(layer []byte) []byte          // nil: gzip
	edit     func(*v1.Manifest, *v1.ConfigFile) // may be nil
}

// writeBlobs writes an image's blobs to a layout and returns its index entry.
func (how imageSpec) writeBlobs(t testing.TB, out string, layers ...[]byte) v1.Descriptor {
	t.Helper()
	w := blobWriter{filepath.Join(out, "blobs", "sha256")}
	require.NoError(t, os.MkdirAll(w.dir, 0o755))
	config := v1.ConfigFile{RootFS: v1.RootFS{Type: "layers"}}
	var platform *v1.Platform
	if how.platform != "" {
		p, err := v1.ParsePlatform(how.platform)
		require.NoError(t, err)
		platform, config.OS, config.Architecture = p, p.OS, p.Architecture
	}
	config.Config.Labels = map[string]string{labelVersion: "v1.2.3"}
	m := v1.Manifest{SchemaVersion: 2, MediaType: types.OCIManifestSchema1}
	for _, l := range layers {
		b, err := w.create()
		require.NoError(t, err)
		packed := gzipped(t, l)
		if how.pack != nil {
			packed = how.pack(l)
		}
		_, err = b.Write(packed)
		require.NoError(t, err)
		d, err := b.commit(types.OCILayer)
		require.NoError(t, err)
		m.Layers = append(m.Layers, d)
		config.RootFS.DiffIDs = append(config.RootFS.DiffIDs, hashBytes(l))
	}
	if how.edit != nil {
		how.edit(&m, &config)
	}
	kind := m.Config.MediaType
	var err error
	m.Config, err = w.putJSON(types.OCIConfigJSON, config)
	require.NoError(t, err)
	if kind != "" {
		m.Config.MediaType = kind
	}
	d, err := w.putJSON(types.OCIManifestSchema1, m)
	require.NoError(t, err)
	d.Platform = platform
	return d
}

// writeIndex writes the index of a layout.
func writeIndex(t testing.TB, out string, entries ...v1.Descriptor) {
	t.Helper()
	data, err := json.Marshal(v1.IndexManifest{SchemaVersion: 2, MediaType: types.OCIImageIndex, Manifests: entries})
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(out, "index.json"), data, 0o600))
}

// open opens a reference that must be valid.
func open(t testing.TB, ref string, o Options) *Image {
	t.Helper()
	i, err := tryOpen(t, ref, o)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, i.Close()) })
	return i
}

func tryOpen(t testing.TB, ref string, o Options) (*Image, error) {
	t.Helper()
	s, err := Parse(ref)
	require.NoError(t, err)
	if o.Platform == "" {
		o.Platform = "linux/amd64"
	}
	o.timing = testTiming
	return s.Open(t.Context(), o)
}

// listTree maps each path of a tree to its content, link target or file type.
func listTree(t testing.TB, root string) map[string]string {
	t.Helper()
	all := map[string]string{}
	require.NoError(t, filepath.Walk(root, func(path string, st os.FileInfo, err error) error {
		require.NoError(t, err)
		name, err := filepath.Rel(root, path)
		require.NoError(t, err)
		switch {
		case name == ".":
		case st.Mode()&os.ModeSymlink != 0:
			target, err := os.Readlink(path)
			require.NoError(t, err)
			all[name] = "-> " + target
		case st.IsDir():
			all[name] = "dir"
		case st.Mode().IsRegular():
			data, err := os.ReadFile(path)
			require.NoError(t, err)
			all[name] = string(data)
		default:
			all[name] = st.Mode().Type().String()
		}
		return nil
	}))
	return all
}

// startRegistry starts an in-process registry. wrap may inject faults.
func startRegistry(t testing.TB, wrap func(http.Handler) http.Handler) string {
	t.Helper()
	h := fake.New(fake.Logger(log.New(io.Discard, "", 0)))
	if wrap != nil {
		h = wrap(h)
	}
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	return strings.TrimPrefix(s.URL, "http://")
}

// push uploads a layout to a registry: every blob, every manifest by digest, the images under tag and the
// signatures under theirs.
func push(t testing.TB, layout, host, tag string) {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join(layout, "index.json"))
	require.NoError(t, err)
	var index v1.IndexManifest
	require.NoError(t, json.Unmarshal(raw, &index))
	put := func(url, kind string, data []byte) {
		req, err := http.NewRequest(http.MethodPut, url, bytes.NewReader(data))
		require.NoError(t, err)
		req.Header.Set("Content-Type", kind)
		resp, err := http.DefaultClient.Do(req)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		require.Less(t, resp.StatusCode, 300, url)
	}
	blobs, err := filepath.Glob(filepath.Join(layout, "blobs", "sha256", "*"))
	require.NoError(t, err)
	for _, name := range blobs {
		data, err := os.ReadFile(name)
		require.NoError(t, err)
		resp, err := http.Post("http://"+host+"/v2/os/blobs/uploads/?digest=sha256:"+filepath.Base(name),
			"application/octet-stream", bytes.NewReader(data))
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		require.Less(t, resp.StatusCode, 300)
	}
	for _, name := range blobs { // the manifests that an index refers to
		data, err := os.ReadFile(name)
		require.NoError(t, err)
		if kind, err := mediaType(data); err == nil && kind.IsImage() {
			put("http://"+host+"/v2/os/manifests/sha256:"+filepath.Base(name), string(kind), data)
		}
	}
	var signed v1.Hash
	for _, d := range index.Manifests {
		if !isSignature(d) {
			signed = d.Digest
		}
	}
	for _, d := range index.Manifests {
		data, err := os.ReadFile(filepath.Join(layout, "blobs", "sha256", d.Digest.Hex))
		require.NoError(t, err)
		as := tag
		if isSignature(d) {
			as = signatureTag(signed)
		}
		put("http://"+host+"/v2/os/manifests/"+as, string(d.MediaType), data)
	}
}

func digestOf(data []byte) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:])
}
