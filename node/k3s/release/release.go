// Package release knows K3s's program: where it is on a machine or comes from, of which version it is, and what has to
// run between two versions. Whatever is downloaded is whole and has the checksum that it was asked for, or is not
// there.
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

	"github.com/muster-edge/muster/internal/fetch"
	"github.com/muster-edge/muster/internal/sanitize"
)

const (
	// Default is the K3s that is downloaded if nobody names another; the tests' stand-in goes by the same version.
	Default = "v1.36.3+k3s1"
	// Downloads is where K3s publishes its releases.
	Downloads = "https://github.com/k3s-io/k3s/releases/download"
)

// ErrNoRelease is wrapped when what was asked for cannot be a release of K3s.
var ErrNoRelease = errors.New("no release of K3s")

var releaseShape = regexp.MustCompile(`^v[0-9]+\.[0-9]+\.[0-9]+(-[a-z0-9.]+)?\+k3s[0-9]+$`)

// maxSums bounds a release's list of checksums in bytes; it has some ten lines.
const maxSums = 1 << 16

// Locate returns where a release has the program for this machine's processor, with its checksum from the release's own
// list. See [Downloads] for releases. If that list cannot be had, the URL is there all the same.
func Locate(ctx context.Context, client *http.Client, releases, version string) (Source, error) {
	base, program, err := folder(releases, version, runtime.GOARCH)
	if err != nil {
		return Source{}, err
	}
	sum, err := releaseSum(ctx, client, base, runtime.GOARCH, program)
	if err != nil {
		return Source{URL: base + program}, fmt.Errorf("look up K3s %s: %w", version, err)
	}
	return Source{URL: base + program, SHA256: hex.EncodeToString(sum)}, nil
}

// folder returns the URL of a release's files, and the name of the program among them for a processor.
func folder(releases, version, processor string) (base, program string, err error) {
	if !releaseShape.MatchString(version) {
		return "", "", fmt.Errorf("%w: %q: want e.g. %s", ErrNoRelease, version, Default)
	}
	program, ok := map[string]string{"amd64": "k3s", "arm64": "k3s-arm64"}[processor]
	if !ok {
		return "", "", fmt.Errorf("%w for %s", ErrNoRelease, processor)
	}
	return strings.TrimSuffix(releases, "/") + "/" + strings.ReplaceAll(version, "+", "%2B") + "/", program, nil
}

// Fetch returns the path of the program of K3s's own release for a processor (amd64, arm64), in a folder of dir. Beside
// it are the release's images, as the archive that K3s imports on machines without a registry. What is not there yet is downloaded from releases (see
// [Downloads]) and checked against the release's list of checksums; the folder never holds half a file. progress gets
// the name of the file that comes, its bytes so far and, if the server says it, how many there are, else -1.
func Fetch(
	ctx context.Context, releases, version, processor, dir string, progress func(file string, done, total int64),
) (string, error) {
	base, program, err := folder(releases, version, processor)
	if err != nil {
		return "", err
	}
	dir = filepath.Join(dir, "k3s-"+version)
	if processor != runtime.GOARCH {
		dir += "-" + processor
	}
	path := filepath.Join(dir, "k3s")
	images := "k3s-airgap-images-" + processor + ".tar.zst"
	for _, file := range []struct {
		name, path string
		perm       os.FileMode
	}{{program, path, 0o755}, {images, filepath.Join(dir, images), 0o644}} {
		if _, err := os.Stat(file.path); err == nil { // it has this name since its checksum was right
			continue
		}
		want, err := releaseSum(ctx, http.DefaultClient, base, processor, file.name)
		if err == nil {
			from := downloader{client: http.DefaultClient, stall: stallTimeout, max: maxFile}
			from.report = func(done, total int64) { progress(file.name, done, total) }
			err = from.fetch(ctx, base+file.name, want, file.path, file.perm)
		}
		if err != nil {
			return "", fmt.Errorf("download %s of K3s %s: %w", file.name, version, err)
		}
	}
	return path, nil
}

// releaseSum returns the checksum of a file of the release at base, from the list for a processor.
func releaseSum(ctx context.Context, client *http.Client, base, processor, name string) ([]byte, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, stallTimeout, fmt.Errorf("no answer for %s", stallTimeout))
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, base+"sha256sum-"+processor+".txt", nil)
	if err != nil {
		return nil, err
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, fetch.CleanError(because(ctx, err))
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: server answered %s", request.URL.Redacted(), sanitize.Line(response.Status))
	}
	lines := bufio.NewScanner(io.LimitReader(response.Body, maxSums))
	for lines.Scan() {
		if digits, file, _ := strings.Cut(lines.Text(), " "); strings.TrimLeft(file, " *") == name {
			if sum, err := hex.DecodeString(digits); err == nil {
				return sum, nil
			}
		}
	}
	if err := lines.Err(); err != nil {
		return nil, because(ctx, err)
	}
	return nil, fmt.Errorf("%s has no checksum of %s", request.URL.Redacted(), name)
}
