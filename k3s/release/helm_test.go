package release

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const helmMember = "linux-" + runtime.GOARCH + "/helm"

func helmScript(version string) string { return "#!/bin/sh\necho " + version + "+g3e5ed4b\n" }

// helmArchive returns a release archive with a licence and one more file.
func helmArchive(t *testing.T, member, content string) []byte {
	t.Helper()
	var archive bytes.Buffer
	zipped := gzip.NewWriter(&archive)
	w := tar.NewWriter(zipped)
	for _, file := range [][2]string{{"linux-" + runtime.GOARCH + "/LICENSE", "Apache"}, {member, content}} {
		require.NoError(t, w.WriteHeader(&tar.Header{Name: file[0], Size: int64(len(file[1]))}))
		_, err := w.Write([]byte(file[1]))
		require.NoError(t, err)
	}
	require.NoError(t, w.Close())
	require.NoError(t, zipped.Close())
	return archive.Bytes()
}

// newTestHelmFinder returns a finder that expects one archive, and whose server serves another.
func newTestHelmFinder(t *testing.T, published, served []byte) (f *HelmFinder, requests *atomic.Int32) {
	t.Helper()
	const name = "helm-" + HelmVersion + "-linux-" + runtime.GOARCH + ".tar.gz"
	requests = new(atomic.Int32)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		switch r.URL.Path {
		case "/" + name:
			_, _ = w.Write(served)
		default:
			http.NotFound(w, r)
		}
	}))
	t.Cleanup(server.Close)
	f = NewHelmFinder(t.TempDir(), server.Client())
	f.root, f.baseURL, f.checksum = t.TempDir(), server.URL+"/", fmt.Sprintf("%x", sha256.Sum256(published))
	return f, requests
}

func writeHelm(t *testing.T, path, version string) {
	t.Helper()
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(t, os.WriteFile(path, []byte(helmScript(version)), 0o755))
}

func TestHelmFinder_PrefersInstalledHelm4(t *testing.T) {
	f, requests := newTestHelmFinder(t, nil, nil)
	writeHelm(t, f.root+"/usr/bin/helm", "v3.19.0")
	writeHelm(t, f.root+"/usr/local/bin/helm", "v4.0.1")
	path, err := f.Find(t.Context())
	require.NoError(t, err)
	require.Equal(t, f.root+"/usr/local/bin/helm", path)
	require.Zero(t, requests.Load())
}

func TestHelmFinder_DownloadsOnce(t *testing.T) {
	archive := helmArchive(t, helmMember, helmScript(HelmVersion))
	f, requests := newTestHelmFinder(t, archive, archive)
	writeHelm(t, f.root+"/usr/bin/helm", "v3.19.0")
	writeHelm(t, filepath.Join(f.dir, ".interrupted"), HelmVersion)
	path, err := f.Find(t.Context())
	require.NoError(t, err)

	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = f.Find(cancelled)
	require.ErrorIs(t, err, context.Canceled)

	again, err := f.Find(t.Context())
	require.NoError(t, err)
	require.Equal(t, path, again)
	require.EqualValues(t, 1, requests.Load())
	files, err := os.ReadDir(f.dir)
	require.NoError(t, err)
	require.Len(t, files, 1)
}

func TestHelmFinder_RejectsBadDownload(t *testing.T) {
	good := helmArchive(t, helmMember, helmScript(HelmVersion))
	withoutBinary := helmArchive(t, "README.md", "")
	for name, c := range map[string]struct{ published, served []byte }{
		"altered":        {good, helmArchive(t, helmMember, helmScript("v4.6.6"))},
		"truncated":      {good, good[:len(good)/2]},
		"not an archive": {[]byte("<html>"), []byte("<html>")},
		"without binary": {withoutBinary, withoutBinary},
	} {
		t.Run(name, func(t *testing.T) {
			f, requests := newTestHelmFinder(t, c.published, c.served)
			for range 2 {
				_, err := f.Find(t.Context())
				require.ErrorIs(t, err, ErrNoHelm)
			}
			require.EqualValues(t, 1, requests.Load(), "the retry is delayed")
			files, err := os.ReadDir(f.dir)
			require.NoError(t, err)
			require.Empty(t, files)

			f.retryAfter = time.Time{}
			_, err = f.Find(t.Context())
			require.ErrorIs(t, err, ErrNoHelm)
			require.EqualValues(t, 2, requests.Load())
		})
	}
}

func TestHelmVersion_MatchesSourceBuild(t *testing.T) {
	module, err := os.ReadFile("../../e2e/helm/go.mod")
	require.NoError(t, err)
	require.Contains(t, string(module), "helm.sh/helm/v4 "+HelmVersion+" ")
}
