// Package release locates and downloads K3s binaries, and reads their versions. It also locates and downloads Helm.
// Downloads are atomic and verified against a checksum.
package release

import (
	"bufio"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"time"

	"github.com/muster-edge/muster/internal/fetch"
)

const (
	// DefaultVersion is the K3s version that is downloaded by default. The fake K3s of the tests has the same minor
	// version.
	DefaultVersion = "v1.36.6+k3s1"
	// DownloadURL is where K3s publishes its releases.
	DownloadURL = "https://github.com/k3s-io/k3s/releases/download"
)

// ErrNoRelease is wrapped when a version or an architecture cannot name a K3s release.
var ErrNoRelease = errors.New("no such K3s release")

var tagPattern = regexp.MustCompile(`^v[0-9]+\.[0-9]+\.[0-9]+(-[a-z0-9.]+)?\+k3s[0-9]+$`)

// maxChecksumsSize limits a release's checksum file, in bytes. It has about ten lines.
const maxChecksumsSize = 1 << 16

// contactTimeout limits [Fetch]'s request for the checksums, so that a user behind a firewall that drops packets soon
// gets an answer. It allows for one unresponsive DNS server.
const contactTimeout = 10 * time.Second

// Locate returns the URL of a release's binary for this architecture, with its checksum from the release's checksum
// file. releases is a base URL such as [DownloadURL]. If the checksum cannot be fetched, it returns the URL along with
// the error.
func Locate(ctx context.Context, client *http.Client, releases, version string) (Source, error) {
	base, binary, err := releaseURL(releases, version, runtime.GOARCH)
	if err != nil {
		return Source{}, err
	}
	sum, err := fetchChecksum(ctx, client, checksumsURL(base, runtime.GOARCH), binary, stallTimeout)
	if err != nil {
		return Source{URL: base + binary}, fmt.Errorf("look up K3s %s: %w", version, err)
	}
	return Source{URL: base + binary, SHA256: hex.EncodeToString(sum)}, nil
}

// releaseURL returns the base URL of a release's files and the name of the binary for arch.
func releaseURL(releases, version, arch string) (base, binary string, err error) {
	if !tagPattern.MatchString(version) {
		return "", "", fmt.Errorf("%w: %q; want a version such as %s", ErrNoRelease, version, DefaultVersion)
	}
	binary, ok := map[string]string{"amd64": "k3s", "arm64": "k3s-arm64"}[arch]
	if !ok {
		return "", "", fmt.Errorf("%w for %s", ErrNoRelease, arch)
	}
	return strings.TrimSuffix(releases, "/") + "/" + strings.ReplaceAll(version, "+", "%2B") + "/", binary, nil
}

// Fetch returns the path of a K3s release's binary for arch (amd64, arm64), in a subdirectory of dir that also holds
// the release's air-gap image archive. Missing files are downloaded from releases (see [DownloadURL]), verified against
// the release's checksums and written atomically. progress receives the file's name, the bytes downloaded and the
// total, which is -1 if unknown.
func Fetch(
	ctx context.Context, releases, version, arch, dir string, progress func(file string, done, total int64),
) (string, error) {
	base, binary, err := releaseURL(releases, version, arch)
	if err != nil {
		return "", err
	}
	dir = filepath.Join(dir, "k3s-"+version)
	if arch != runtime.GOARCH {
		dir += "-" + arch
	}
	path := filepath.Join(dir, "k3s")
	images := "k3s-airgap-images-" + arch + ".tar.zst"
	for _, file := range []struct {
		name, path string
		perm       os.FileMode
	}{{binary, path, 0o755}, {images, filepath.Join(dir, images), 0o644}} {
		if _, err := os.Stat(file.path); err == nil { // only a verified file gets this name
			continue
		}
		want, err := fetchChecksum(ctx, http.DefaultClient, checksumsURL(base, arch), file.name, contactTimeout)
		if err == nil {
			from := downloader{client: http.DefaultClient, stall: stallTimeout, max: maxDownloadSize}
			from.progress = func(done, total int64) { progress(file.name, done, total) }
			err = from.fetch(ctx, base+file.name, want, file.path, file.perm)
		}
		if err != nil {
			return "", fmt.Errorf("download %s of K3s %s: %w", file.name, version, err)
		}
	}
	return path, nil
}

// checksumsURL returns the URL of the checksum file for arch of the K3s release at base.
func checksumsURL(base, arch string) string { return base + "sha256sum-" + arch + ".txt" }

// fetchChecksum returns the checksum of the named file, from a list in the format of sha256sum(1).
func fetchChecksum(
	ctx context.Context, client *http.Client, listURL, name string, timeout time.Duration,
) ([]byte, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("no response for %s", timeout))
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, listURL, nil)
	if err != nil {
		return nil, err
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, requestError(ctx, err)
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %w", request.URL.Path, fetch.StatusError(response))
	}
	lines := bufio.NewScanner(io.LimitReader(response.Body, maxChecksumsSize))
	for lines.Scan() {
		if digits, file, _ := strings.Cut(lines.Text(), " "); strings.TrimLeft(file, " *") == name {
			if sum, err := hex.DecodeString(digits); err == nil {
				return sum, nil
			}
		}
	}
	if err := lines.Err(); err != nil {
		return nil, contextCause(ctx, err)
	}
	return nil, fmt.Errorf("%s has no checksum for %s", request.URL.Redacted(), name)
}
