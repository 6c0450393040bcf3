package site

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// With an image that lacks K3s, the node reports that, rejects a download with the wrong checksum, and runs the correct
// one.
func TestLongK3sDownload_VerifiesChecksum(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes = 1
	s := startSite(t, 1, config, withoutK3sBinary)
	s.waitWhy(shortTimeout, "n1", "k3s.url")

	url, served := s.serveK3s()
	config.K3s = map[string]any{"url": url, "sha256": strings.Repeat("0", 64)}
	require.NoError(t, s.Configure(t.Context(), "n1", config.yaml(t)))
	require.NoError(t, s.Restart(t.Context()))
	s.waitWhy(shortTimeout, "n1", "checksum")
	time.Sleep(5 * time.Second) // retries would come after 1 s and 2 s
	require.Equal(t, int64(1), served.Load(), "a wrong binary is not downloaded over and over")
	require.Empty(t, s.largeFiles("n1"), "a binary with the wrong checksum leaves nothing")

	config.K3s["sha256"] = checksum(t, binaries.k3s)
	require.NoError(t, s.Configure(t.Context(), "n1", config.yaml(t)))
	require.NoError(t, s.Restart(t.Context()))
	s.waitReady(readyTimeout)
	s.waitKubeReady(readyTimeout)
	require.Len(t, s.largeFiles("n1"), 1)

	before := served.Load()
	require.NoError(t, s.Restart(t.Context()))
	s.waitReady(readyTimeout)
	require.Equal(t, before, served.Load(), "what is on disk is not downloaded again")
}

// serveK3s serves the binary on the lab's LAN and counts the requests.
func (s *testSite) serveK3s() (url string, served *atomic.Int64) {
	s.t.Helper()
	listener, err := s.ListenSwitch(s.t.Context(), ":0")
	require.NoError(s.t, err)
	served = new(atomic.Int64)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		served.Add(1)
		http.ServeFile(w, r, binaries.k3s)
	})}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) }) // returns when the server is closed
	s.t.Cleanup(func() {
		// A graceful shutdown would hang on requests from a node that lost power.
		_ = server.Close()
		serving.Wait()
	})
	return fmt.Sprintf("http://%s/k3s", listener.Addr()), served
}

// largeFiles returns a node's files that are large enough to be binaries. It skips K3s's own binaries, images and
// preallocated datastore log.
func (s *testSite) largeFiles(name string) []string {
	s.t.Helper()
	const large = 8 << 20 // bytes
	var found []string
	err := filepath.WalkDir(s.NodeDir(name), func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() {
			if rel, err := filepath.Rel(s.NodeDir(name), path); err != nil || rel == "root" ||
				rel == "var-lib-rancher" {
				return filepath.SkipDir
			}
			return nil
		}
		info, err := entry.Info()
		if err == nil && info.Mode().IsRegular() && info.Size() > large {
			found = append(found, path)
		}
		return nil
	})
	require.NoError(s.t, err)
	return found
}

func checksum(t *testing.T, path string) string {
	t.Helper()
	f, err := os.Open(path)
	require.NoError(t, err)
	defer f.Close()
	sum := sha256.New()
	_, err = io.Copy(sum, f)
	require.NoError(t, err)
	return hex.EncodeToString(sum.Sum(nil))
}
