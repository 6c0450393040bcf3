package release

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/skew"
)

// serveReleases serves files in the layout of K3s's releases, and counts the requests.
func serveReleases(t *testing.T, files map[string]string) (url string, requests *int) {
	t.Helper()
	requests = new(int)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		*requests++
		text, ok := files[strings.TrimPrefix(r.URL.EscapedPath(), "/dl/v1.36.4%2Bk3s1/")]
		if !ok {
			http.NotFound(w, r)
			return
		}
		_, _ = w.Write([]byte(text))
	}))
	t.Cleanup(server.Close)
	return server.URL + "/dl", requests
}

func releaseNames(t *testing.T) (binary, images, sums string) {
	t.Helper()
	binary = map[string]string{"amd64": "k3s", "arm64": "k3s-arm64"}[runtime.GOARCH]
	require.NotEmpty(t, binary, "K3s has no release for this architecture")
	return binary, "k3s-airgap-images-" + runtime.GOARCH + ".tar.zst", "sha256sum-" + runtime.GOARCH + ".txt"
}

func TestFetch_DownloadsAndVerifiesReleaseOnce(t *testing.T) {
	binary, images, sums := releaseNames(t)
	files := map[string]string{
		binary: fakeBinary, images: "cut off",
		sums: sha("others") + "  k3s-airgap-images.tar\n" + sha("images") + "  " + images + "\n" +
			sha(fakeBinary) + "  " + binary + "\n",
	}
	url, requests := serveReleases(t, files)
	cache := filepath.Join(t.TempDir(), "new")
	received := map[string][2]int64{}
	download := func() (string, error) {
		return Fetch(t.Context(), url, "v1.36.4+k3s1", runtime.GOARCH, cache, func(file string, done, total int64) {
			received[file] = [2]int64{done, total}
		})
	}
	_, err := download()
	require.ErrorContains(t, err, "download "+images+" of K3s v1.36.4+k3s1: checksum")
	files[images] = "images"
	clear(received)
	path, err := download()
	require.NoError(t, err)
	require.Equal(t, map[string][2]int64{images: {6, 6}}, received, "what had come already is not asked for again")
	require.True(t, isExecutable(path))
	for file, want := range map[string]string{path: fakeBinary, filepath.Join(filepath.Dir(path), images): "images"} {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		require.Equal(t, want, string(text))
	}

	before := *requests
	again, err := download()
	require.NoError(t, err)
	require.Equal(t, path, again)
	require.Equal(t, before, *requests, "with all of it there nobody is asked")
}

func TestFetch_LeavesNoFileForInvalidRelease(t *testing.T) {
	binary, _, sums := releaseNames(t)
	for name, c := range map[string]struct {
		files         map[string]string
		version, says string
	}{
		"another binary": {
			map[string]string{binary: "something else", sums: sha(fakeBinary) + "  " + binary},
			"v1.36.4+k3s1", "checksum is " + sha("something else"),
		},
		"not in the list": {
			map[string]string{binary: fakeBinary, sums: sha(fakeBinary) + "  k3s-armhf"},
			"v1.36.4+k3s1", "has no checksum for " + binary,
		},
		"no such release":   {nil, "v1.36.4+k3s1", "404"},
		"no version of K3s": {nil, "v1.36.4", "want a version such as " + DefaultVersion},
		"a way out":         {nil, "v1.36.4+k3s1/../x", "want a version such as " + DefaultVersion},
	} {
		t.Run(name, func(t *testing.T) {
			url, _ := serveReleases(t, c.files)
			dir := t.TempDir()
			_, err := Fetch(t.Context(), url, c.version, runtime.GOARCH, dir, func(string, int64, int64) {})
			require.ErrorContains(t, err, c.says)
			left, err := filepath.Glob(filepath.Join(dir, "*", "*"))
			require.NoError(t, err)
			require.Empty(t, left)
		})
	}
}

func TestDefaultVersion_HasMinorVersionOfFakeK3s(t *testing.T) {
	script, err := os.ReadFile("../../e2e/k3slab/build")
	require.NoError(t, err)
	require.Contains(t, string(script), fmt.Sprintf("version=${1:-v1.%d.", skew.Parse(DefaultVersion).Minor))
}
