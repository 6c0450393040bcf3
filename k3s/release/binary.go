package release

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/k3s/upstream"
)

// Source configures where to get K3s. A binary in the OS image takes precedence, then Path, then a download.
type Source struct {
	// Path is k3s.binary.
	Path string
	// URL and SHA256 (hex) are k3s.url and k3s.sha256; a download without a
	// checksum is refused.
	URL, SHA256 string
}

// wellKnownPaths are where OS images and K3s's installer put the binary.
var wellKnownPaths = []string{"/usr/bin/k3s", "/usr/local/bin/k3s"}

// checksumRetryDelay is the delay before a download with a wrong checksum is retried. The agent reconciles many times a
// minute, and the binary is large for a slow uplink.
const checksumRetryDelay = time.Minute

// versionTimeout limits `k3s --version`. The binary is large, and takes long to read from a slow disk.
const versionTimeout = 2 * time.Minute

// ErrNoBinary is wrapped when there is no K3s to run.
var ErrNoBinary = errors.New("no k3s binary")

// ErrUnknownVersion is wrapped when a binary can be executed but reports no K3s version.
var ErrUnknownVersion = errors.New("the binary does not report a K3s version")

// Finder locates the K3s binary and caches its version. It is not safe for concurrent use.
type Finder struct {
	source Source
	// dir stores downloads. root is prepended to wellKnownPaths.
	dir, root string
	// environment is used for `k3s --version`. nil inherits the caller's.
	environment []string
	download    downloader

	cachedFile fileIdentity
	version    string
	// versionErr wraps ErrUnknownVersion, or is nil.
	versionErr error

	checksumErr error // from the last download
	retryAfter  time.Time
}

// fileIdentity detects that a file has changed.
type fileIdentity struct {
	path  string
	size  int64
	mtime time.Time
}

// NewFinder returns a Finder that stores downloads in dir and prepends root to the well-known paths.
func NewFinder(source Source, dir, root string, client *http.Client, environment []string) *Finder {
	return &Finder{
		source: source, dir: dir, root: root, environment: environment,
		download: downloader{client: client, stall: stallTimeout, max: maxDownloadSize},
	}
}

// SetProgress sets a callback for the bytes downloaded and the total, which is -1 if unknown.
func (f *Finder) SetProgress(progress func(done, total int64)) { f.download.progress = progress }

// IsWellKnown reports whether path is a standard location of K3s, and therefore in users' PATH.
func (f *Finder) IsWellKnown(path string) bool {
	return slices.ContainsFunc(wellKnownPaths, func(known string) bool { return path == f.root+known })
}

// Find returns the path of a K3s binary and downloads it where there is none
// yet. A download that is interrupted or whose checksum is wrong leaves nothing
// behind.
func (f *Finder) Find(ctx context.Context) (string, error) {
	var candidates []string
	for _, path := range wellKnownPaths {
		candidates = append(candidates, f.root+path)
	}
	if f.source.Path != "" {
		candidates = append(candidates, f.source.Path)
	}
	for _, path := range candidates {
		if isExecutable(path) {
			return path, nil
		}
	}
	if f.source.URL == "" {
		return "", fmt.Errorf("%w: searched %s; install it at one of these paths, or set k3s.url and k3s.sha256",
			ErrNoBinary, strings.Join(candidates, ", "))
	}
	want, err := hex.DecodeString(f.source.SHA256)
	if err != nil || len(want) != sha256.Size {
		return "", fmt.Errorf("%w: k3s.url requires k3s.sha256 (64 hexadecimal digits)", ErrNoBinary)
	}
	// The name includes the checksum, so an existing file is the right one.
	path := filepath.Join(f.dir, fmt.Sprintf("k3s-%x", want[:8]))
	if isExecutable(path) {
		return path, nil
	}
	if time.Now().Before(f.retryAfter) {
		return "", f.checksumErr
	}
	if err := f.download.fetch(ctx, f.source.URL, want, path, 0o755); err != nil {
		err = fmt.Errorf("download k3s from %s: %w", redactURL(f.source.URL), err)
		if errors.Is(err, ErrChecksum) {
			f.checksumErr, f.retryAfter = err, time.Now().Add(checksumRetryDelay)
		}
		return "", err
	}
	return path, nil
}

// redactURL removes the user info and the query, which may be secret, from a URL.
func redactURL(text string) string {
	u, err := url.Parse(text)
	if err != nil {
		return "k3s.url"
	}
	return (&url.URL{Scheme: u.Scheme, Host: u.Host, Path: u.Path}).String()
}

func isExecutable(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular() && info.Mode()&0o111 != 0
}

// Version returns the binary's version, such as "v1.36.3+k3s1". It runs the binary once for as long as the file is
// unchanged.
func (f *Finder) Version(ctx context.Context, path string) (string, error) {
	info, err := os.Stat(path)
	if err != nil {
		return "", fmt.Errorf("get the k3s version: %w", err)
	}
	file := fileIdentity{path: path, size: info.Size(), mtime: info.ModTime()}
	if f.cachedFile == file {
		return f.version, f.versionErr
	}
	ctx, cancel := context.WithTimeout(ctx, versionTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, path, "--version")
	cmd.Env = f.environment
	cmd.WaitDelay = time.Second
	out, err := cmd.Output()
	if errors.Is(err, fs.ErrPermission) {
		err = fmt.Errorf("%w: is the file system mounted with noexec?", err)
	}
	if exit := new(exec.ExitError); err != nil && !(errors.As(err, &exit) && exit.Exited()) {
		return "", fmt.Errorf("get the version of %s: %w", path, errors.Join(err, context.Cause(ctx)))
	}
	f.version, f.versionErr = upstream.ParseVersion(string(out)), nil
	if f.version == "" {
		line, _, _ := strings.Cut(string(out), "\n")
		f.versionErr = fmt.Errorf("run `%s --version`: %w (%s, output %.80q)", path, ErrUnknownVersion, cmd.ProcessState, line)
	}
	if f.cachedFile = file; err != nil { // the failure may be temporary
		f.cachedFile = fileIdentity{}
	}
	return f.version, f.versionErr
}
