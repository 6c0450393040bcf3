package release

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
)

const fakeBinary = "#!/bin/sh\necho k3s version v1.36.4+k3s1 '(abc)'\n"

func sha(text string) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:])
}

// newTestFinder returns a Finder for a machine without K3s that downloads from handler.
func newTestFinder(t *testing.T, handler http.HandlerFunc, sum string) *Finder {
	t.Helper()
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return &Finder{
		source: Source{URL: server.URL + "/k3s", SHA256: sum}, dir: t.TempDir(), root: t.TempDir(),
		download: downloader{client: server.Client(), stall: stallTimeout, max: 1 << 20},
	}
}

func serve(text string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(text)) }
}

func TestFinder_PrefersImageThenPathThenDownload(t *testing.T) {
	b := newTestFinder(t, serve(fakeBinary), strings.ToUpper(sha(fakeBinary)))
	put := func(path string) string {
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, []byte(fakeBinary), 0o755))
		return path
	}
	found := func() string {
		path, err := b.Find(t.Context())
		require.NoError(t, err)
		return path
	}
	require.Equal(t, filepath.Join(b.dir, "k3s-"+sha(fakeBinary)[:16]), found())
	b.download.client = nil // no further download
	require.Equal(t, filepath.Join(b.dir, "k3s-"+sha(fakeBinary)[:16]), found())
	b.source.Path = put(filepath.Join(t.TempDir(), "mine"))
	require.Equal(t, b.source.Path, found())
	local := put(b.root + "/usr/local/bin/k3s")
	require.Equal(t, local, found())
	image := put(b.root + "/usr/bin/k3s")
	require.Equal(t, image, found())

	require.NoError(t, os.Chmod(image, 0o644))
	require.Equal(t, local, found(), "what cannot be run is none")
}

func TestFinder_ListsSearchedPathsInError(t *testing.T) {
	b := &Finder{source: Source{Path: "/nowhere/k3s"}, root: t.TempDir()}
	_, err := b.Find(t.Context())
	require.ErrorIs(t, err, ErrNoBinary)
	for _, path := range append(wellKnownPaths, "/nowhere/k3s", "k3s.sha256") {
		require.ErrorContains(t, err, path)
	}
	b.source.URL, b.source.SHA256 = "https://user:db-secret@example/k3s", "12"
	_, err = b.Find(t.Context())
	require.ErrorIs(t, err, ErrNoBinary)
	require.NotContains(t, err.Error(), "db-secret")
}

func TestFinder_LeavesNoFileAfterFailedDownload(t *testing.T) {
	hang := func(w http.ResponseWriter, r *http.Request) {
		_, _ = w.Write([]byte("some"))
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}
	for name, c := range map[string]struct {
		handler http.HandlerFunc
		change  func(*testing.T, *Finder)
		says    string
	}{
		"wrong checksum": {serve("something else"), nil, "checksum is " + sha("something else")},
		"not there":      {http.NotFound, nil, "404"},
		"truncated": {func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", "1000")
			_, _ = w.Write([]byte(fakeBinary))
		}, nil, "unexpected EOF"},
		"stalled": {
			hang, func(_ *testing.T, b *Finder) { b.download.stall = 50 * time.Millisecond }, "no data received for 50ms",
		},
		"never answered": {
			func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() },
			func(_ *testing.T, b *Finder) { b.download.stall = 50 * time.Millisecond }, "no data received for 50ms",
		},
		"too big": {
			serve(fakeBinary), func(_ *testing.T, b *Finder) { b.download.max = 10 }, "exceeds 10 bytes",
		},
		"disk full": {
			serve(strings.Repeat("x", 1<<20)), func(t *testing.T, b *Finder) { smallDisk(t, b.dir) },
			unix.ENOSPC.Error(),
		},
	} {
		t.Run(name, func(t *testing.T) {
			b := newTestFinder(t, c.handler, sha(fakeBinary))
			if c.change != nil {
				c.change(t, b)
			}
			_, err := b.Find(t.Context())
			require.ErrorContains(t, err, c.says)
			requireEmpty(t, b.dir)
		})
	}
}

func TestFinder_DelaysRetryAfterChecksumMismatch(t *testing.T) {
	requests := 0
	b := newTestFinder(t, func(w http.ResponseWriter, _ *http.Request) {
		requests++
		_, _ = w.Write([]byte("something else"))
	}, sha(fakeBinary))
	_, first := b.Find(t.Context())
	_, second := b.Find(t.Context())
	require.ErrorIs(t, first, ErrChecksum)
	require.Equal(t, first, second)
	require.Equal(t, 1, requests)

	b.retryAfter = time.Now()
	_, err := b.Find(t.Context())
	require.ErrorIs(t, err, ErrChecksum)
	require.Equal(t, 2, requests)
}

func TestFinder_CancelsDownloadWithContext(t *testing.T) {
	ctx, cancel := context.WithCancelCause(t.Context())
	reason := errors.New("the agent ends")
	b := newTestFinder(t, func(_ http.ResponseWriter, r *http.Request) {
		cancel(reason)
		<-r.Context().Done()
	}, sha(fakeBinary))
	_, err := b.Find(ctx)
	require.ErrorIs(t, err, reason)
	requireEmpty(t, b.dir)
}

func TestFinder_RemovesPartialDownloads(t *testing.T) {
	b := newTestFinder(t, serve(fakeBinary), sha(fakeBinary))
	require.NoError(t, os.WriteFile(filepath.Join(b.dir, partialPrefix+"123"), []byte("half"), 0o600))
	path, err := b.Find(t.Context())
	require.NoError(t, err)
	entries, err := os.ReadDir(b.dir)
	require.NoError(t, err)
	require.Len(t, entries, 1)
	version, err := b.Version(t.Context(), path)
	require.NoError(t, err)
	require.Equal(t, "v1.36.4+k3s1", version)
}

func TestFinder_RedactsPasswordInHTTPError(t *testing.T) {
	b := newTestFinder(t, http.NotFound, sha(fakeBinary))
	b.source.URL = strings.Replace(b.source.URL, "://", "://user:db-secret@", 1)
	_, err := b.Find(t.Context())
	require.ErrorContains(t, err, "404")
	require.NotContains(t, err.Error(), "db-secret")
}

func TestFinder_CachesVersionPerFile(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "k3s")
	install := func(text string) {
		// Rename, as an upgrade does. A running binary cannot be overwritten.
		require.NoError(t, os.WriteFile(path+".new", []byte(text), 0o755))
		require.NoError(t, os.Rename(path+".new", path))
	}
	install("#!/bin/sh\necho >> " + dir + "/asked\necho k3s version v1.36.3+k3s1 x\n")
	var b Finder
	for range 3 {
		version, err := b.Version(t.Context(), path)
		require.NoError(t, err)
		require.Equal(t, "v1.36.3+k3s1", version)
	}
	text, err := os.ReadFile(filepath.Join(dir, "asked"))
	require.NoError(t, err)
	require.Equal(t, "\n", string(text))
	install(fakeBinary)
	version, err := b.Version(t.Context(), path)
	require.NoError(t, err)
	require.Equal(t, "v1.36.4+k3s1", version)

	install("#!/bin/sh\necho busybox\n")
	_, err = b.Version(t.Context(), path)
	require.ErrorIs(t, err, ErrUnknownVersion)
	require.ErrorContains(t, err, "busybox")
	install("#!/bin/sh\nexit 7\n")
	_, err = b.Version(t.Context(), path)
	require.ErrorContains(t, err, "exit status 7")
}

// smallDisk mounts a 64 KiB tmpfs on dir.
func smallDisk(t *testing.T, dir string) {
	t.Helper()
	systemtest.Needs(t, "root")
	require.NoError(t, unix.Mount("muster-test", dir, "tmpfs", 0, "size=64k"))
	t.Cleanup(func() { require.NoError(t, unix.Unmount(dir, 0)) })
}

func requireEmpty(t *testing.T, dir string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, entries)
}

func TestFinder_RedactsURLInConnectionError(t *testing.T) {
	source := Source{URL: "http://u:S3cret@127.0.0.1:1/k3s?token=S3cret", SHA256: strings.Repeat("a", 64)}
	_, err := NewFinder(source, t.TempDir(), t.TempDir(), http.DefaultClient, nil).Find(t.Context())
	require.ErrorContains(t, err, "download k3s from http://127.0.0.1:1/k3s: ")
	require.NotContains(t, err.Error(), "S3cret")
}
