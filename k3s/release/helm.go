package release

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/muster-edge/muster/internal/durable"
)

const (
	// HelmVersion is the Helm release that is downloaded. e2e/helm builds the same version. Change
	// helmChecksums with it.
	HelmVersion = "v4.3.2"
	// helmURL is where Helm publishes its releases. The file names are from scripts/release-notes.sh in helm/helm.
	helmURL = "https://get.helm.sh/"
	// helmMajor starts every supported version. Helm 3 has no server-side apply.
	helmMajor = "v4."
	// helmRetryDelay is the delay before a failed download is retried.
	helmRetryDelay = time.Minute
)

// helmChecksums holds the SHA-256 of HelmVersion's Linux archives, by architecture. They are in its release notes.
var helmChecksums = map[string]string{
	"amd64": "d1c0278d46beab79582d7e50f5b3dc206944ba8e577cde618513fd07daa53983",
	"arm64": "df31cb61680ef728f82c770e5280dd565617bee6b039d37e85c677288be4bbb0",
}

// helmPaths are where OS images and Helm's installer put the binary.
var helmPaths = []string{"/usr/bin/helm", "/usr/local/bin/helm"}

// ErrNoHelm is wrapped when there is no Helm to run.
var ErrNoHelm = errors.New("no Helm 4 binary")

// HelmFinder locates the Helm binary, and downloads it if there is none. It is not safe for concurrent use.
type HelmFinder struct {
	// dir holds only the download. root is prepended to helmPaths.
	dir, root string
	baseURL   string
	checksum  string // of the archive, in hex
	download  downloader

	downloadErr error // from the last download
	retryAfter  time.Time
}

// NewHelmFinder returns a HelmFinder that stores its download in a subdirectory of dir, the directory for K3s's
// downloads.
func NewHelmFinder(dir string, client *http.Client) *HelmFinder {
	return &HelmFinder{
		dir: filepath.Join(dir, "helm"), baseURL: helmURL, checksum: helmChecksums[runtime.GOARCH],
		download: downloader{client: client, stall: stallTimeout, max: maxDownloadSize},
	}
}

// SetProgress sets a callback for the bytes downloaded and the total, which is -1 if unknown.
func (f *HelmFinder) SetProgress(progress func(done, total int64)) { f.download.progress = progress }

// Find returns the path of a Helm 4 binary: the OS image's, one that the user installed, or a download that matches
// the built-in checksum. It runs the binary to check its version, so call it only when there is work for Helm. The
// error wraps [ErrNoHelm] and includes the remedy.
func (f *HelmFinder) Find(ctx context.Context) (string, error) {
	for _, path := range helmPaths {
		if isSupportedHelm(ctx, f.root+path) {
			return f.root + path, nil
		}
	}
	downloaded := filepath.Join(f.dir, "helm")
	if isSupportedHelm(ctx, downloaded) {
		return downloaded, nil
	}
	if err := ctx.Err(); err != nil { // the checks were interrupted, so the download may be intact
		return "", fmt.Errorf("%w: %w", ErrNoHelm, err)
	}
	if time.Now().Before(f.retryAfter) {
		return "", f.downloadErr
	}
	if err := f.install(ctx, downloaded); err != nil {
		f.downloadErr = fmt.Errorf("%w: download Helm %s: %w; install Helm 4 as /usr/local/bin/helm, or build the OS "+
			"image with HELM_BIN", ErrNoHelm, HelmVersion, err)
		f.retryAfter = time.Now().Add(helmRetryDelay)
		return "", f.downloadErr
	}
	return downloaded, nil
}

// isSupportedHelm reports whether path runs and is Helm 4.
func isSupportedHelm(ctx context.Context, path string) bool {
	if !isExecutable(path) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, versionTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, path, "version", "--short")
	cmd.WaitDelay = time.Second
	out, err := cmd.Output()
	return err == nil && strings.HasPrefix(string(out), helmMajor)
}

// install downloads Helm's release archive and atomically writes its binary to path.
func (f *HelmFinder) install(ctx context.Context, path string) error {
	platform := "linux-" + runtime.GOARCH
	name := "helm-" + HelmVersion + "-" + platform + ".tar.gz"
	want, err := hex.DecodeString(f.checksum)
	if err != nil || len(want) == 0 {
		return fmt.Errorf("no checksum is known for %s", platform)
	}
	if err := os.RemoveAll(f.dir); err != nil { // leftovers of an interrupted download
		return err
	}
	archive := filepath.Join(f.dir, name)
	if err := f.download.fetch(ctx, f.baseURL+name, want, archive, 0o600); err != nil {
		return err
	}
	if err := errors.Join(extractExecutable(archive, platform+"/helm", path), os.Remove(archive)); err != nil {
		return fmt.Errorf("unpack %s: %w", name, err)
	}
	if !isSupportedHelm(ctx, path) {
		return fmt.Errorf("%s does not run: is the file system mounted with noexec?", path)
	}
	return nil
}

// extractExecutable atomically writes one member of a .tar.gz archive to path.
func extractExecutable(archive, member, path string) error {
	file, err := os.Open(archive)
	if err != nil {
		return err
	}
	defer file.Close()
	unzipped, err := gzip.NewReader(file)
	if err != nil {
		return err
	}
	members := tar.NewReader(unzipped)
	for {
		header, err := members.Next()
		if errors.Is(err, io.EOF) {
			return fmt.Errorf("the archive has no %s", member)
		}
		if err != nil {
			return err
		}
		if header.Name != member {
			continue
		}
		if header.Size > maxDownloadSize {
			return fmt.Errorf("%s exceeds %d bytes", member, maxDownloadSize)
		}
		return durable.Write(path, 0o755, func(w io.Writer) error {
			_, err := io.CopyN(w, members, header.Size)
			return err
		})
	}
}
