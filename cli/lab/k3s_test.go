package lab

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/k3s/release"
	"github.com/muster-edge/muster/upgrade/image/imagetest"
)

func TestMain(m *testing.M) { clitest.Main(m, NewCommand) }

func TestLabDownloadK3s_DownloadsReleaseAndPrintsPath(t *testing.T) {
	const binary = "#!/bin/sh\n"
	existing := true
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case !existing:
			http.NotFound(w, r)
		case strings.Contains(r.URL.Path, "/sha256sum-"):
			for _, name := range []string{"k3s", "k3s-arm64", "k3s-airgap-images-amd64.tar.zst", "k3s-airgap-images-arm64.tar.zst"} {
				fmt.Fprintf(w, "%x  %s\n", sha256.Sum256([]byte(binary)), name)
			}
		default:
			fmt.Fprint(w, binary)
		}
	}))
	t.Cleanup(server.Close)
	cache := t.TempDir()
	t.Setenv("XDG_CACHE_HOME", cache)
	r := clitest.Run(t, "", "lab", "download-k3s", "--from", server.URL)
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Equal(t, filepath.Join(cache, "muster", "k3s-"+release.DefaultVersion, "k3s")+"\n", r.Stdout)
	require.FileExists(t, strings.TrimSpace(r.Stdout))

	other := strings.TrimPrefix(imagetest.OtherPlatform(), "linux/")
	r = clitest.Run(t, "", "lab", "download-k3s", "--from", server.URL, "--platform", imagetest.OtherPlatform())
	require.Equal(t, filepath.Join(cache, "muster", "k3s-"+release.DefaultVersion+"-"+other, "k3s")+"\n", r.Stdout, r.Stderr)
	require.FileExists(t, filepath.Join(filepath.Dir(r.Stdout), "k3s-airgap-images-"+other+".tar.zst"))

	existing = false
	r = clitest.Run(t, "", "lab", "download-k3s", "--from", server.URL, "v1.35.1+k3s1")
	require.Equal(t, api.ExitFailed, r.Code)
	require.Empty(t, r.Stdout)
	require.Contains(t, r.Stderr, "404")
	require.Contains(t, r.Stderr, "K3S_BIN=/path/to/k3s", "it says what to do instead")
}
