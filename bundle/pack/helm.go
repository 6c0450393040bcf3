package pack

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/internal/sanitize"
)

// Helm packages and renders charts.
type Helm interface {
	// Package returns the archive of a chart directory.
	Package(ctx context.Context, dir string) ([]byte, error)
	// Pull downloads a chart's archive. repo and version may be empty.
	Pull(ctx context.Context, chart, repo, version string) ([]byte, error)
	// Template returns the manifests of a release, with its hooks and without its tests.
	Template(ctx context.Context, r Release) ([]byte, error)
}

// Release is a chart to render, and the cluster to render it for.
type Release struct {
	Name, Namespace string
	Archive         []byte
	Values          [][]byte // later files take precedence
	KubeVersion     string
	APIVersions     []string // for .Capabilities.APIVersions
	IncludeCRDs     bool     // also return the crds directories
	IsUpgrade       bool
}

// HelmProgram implements [Helm] with the helm command. It uses the user's repositories and logins.
type HelmProgram struct {
	// Path may also be a name in PATH.
	Path string
	// Insecure allows repositories and registries with an untrusted certificate or plain HTTP.
	Insecure bool
}

// Package implements [Helm]. It removes the timestamps, so that nodes recognise an unchanged chart.
func (h HelmProgram) Package(ctx context.Context, dir string) ([]byte, error) {
	archive, err := h.produceArchive(ctx, "package", "--", dir)
	if err != nil {
		return nil, err
	}
	files, err := readArchive(archive)
	if err != nil {
		return nil, fmt.Errorf("read the output of helm package: %w", err)
	}
	return bundle.ChartArchive(files)
}

// maxChartSize is Helm's limit for a decompressed chart, in bytes (MaxDecompressedChartSize in helm/helm).
const maxChartSize = 100 << 20

// readArchive returns the files of a chart archive by path, such as "till/Chart.yaml".
func readArchive(archive []byte) (map[string][]byte, error) {
	plain, err := gzip.NewReader(bytes.NewReader(archive))
	if err != nil {
		return nil, err
	}
	files := map[string][]byte{}
	size := int64(0)
	for r := tar.NewReader(plain); ; {
		header, err := r.Next()
		switch {
		case errors.Is(err, io.EOF):
			return files, nil
		case err != nil:
			return nil, err
		case header.Size > maxChartSize-size:
			return nil, fmt.Errorf("its files exceed Helm's limit of %d MiB", maxChartSize>>20)
		}
		size += header.Size
		if files[header.Name], err = io.ReadAll(r); err != nil {
			return nil, err
		}
	}
}

// Pull implements [Helm].
func (h HelmProgram) Pull(ctx context.Context, chart, repo, version string) ([]byte, error) {
	pull := func(flags ...string) ([]byte, error) {
		return h.produceArchive(ctx, "pull", append(flags, "--repo="+repo, "--version="+version, "--", chart)...)
	}
	if !h.Insecure {
		return pull()
	}
	archive, err := pull("--insecure-skip-tls-verify")
	if err != nil && strings.Contains(err.Error(), plainHTTPSymptom) { // Helm does not fall back by itself
		return pull("--plain-http")
	}
	return archive, err
}

// produceArchive runs a command that writes one chart archive, and returns that.
func (h HelmProgram) produceArchive(ctx context.Context, command string, args ...string) ([]byte, error) {
	dir, err := os.MkdirTemp("", "muster-chart-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	if _, err := h.run(ctx, append([]string{command, "--destination", dir}, args...)...); err != nil {
		return nil, err
	}
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	if len(files) != 1 {
		return nil, fmt.Errorf("helm %s wrote %d files instead of one chart archive", command, len(files))
	}
	return os.ReadFile(filepath.Join(dir, files[0].Name()))
}

// Template implements [Helm].
func (h HelmProgram) Template(ctx context.Context, r Release) ([]byte, error) {
	dir, err := os.MkdirTemp("", "muster-chart-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	chart := filepath.Join(dir, r.Name+".tgz")
	args := []string{
		"template", r.Name, chart, "--namespace", r.Namespace, "--skip-tests", "--kube-version=" + r.KubeVersion,
		fmt.Sprintf("--include-crds=%t", r.IncludeCRDs), fmt.Sprintf("--is-upgrade=%t", r.IsUpgrade),
	}
	for _, api := range r.APIVersions {
		args = append(args, "--api-versions="+api)
	}
	err = os.WriteFile(chart, r.Archive, 0o600)
	for n, text := range r.Values {
		path := filepath.Join(dir, fmt.Sprintf("values-%d.yaml", n+1))
		err = errors.Join(err, os.WriteFile(path, text, 0o600))
		args = append(args, "--values", path)
	}
	if err != nil {
		return nil, err
	}
	return h.run(ctx, args...)
}

// run returns Helm's standard output, or its error message.
func (h HelmProgram) run(ctx context.Context, args ...string) ([]byte, error) {
	out, err := exec.CommandContext(ctx, h.Path, args...).Output()
	exit, exited := errors.AsType[*exec.ExitError](err)
	switch {
	case err == nil:
		return out, nil
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case !exited:
		return nil, fmt.Errorf("%w; install Helm (https://helm.sh/docs/intro/install/), or set HELM_BIN to its path", err)
	}
	message, _, _ := strings.Cut(string(exit.Stderr), "Use --debug flag") // a flag of Helm, not of this command
	message = strings.TrimSpace(strings.TrimPrefix(message, "Error: "))
	if message == "" {
		message = exit.String()
	}
	for _, hint := range helmHints {
		if strings.Contains(message, hint.symptom) {
			message += "\n" + hint.remedy
			break
		}
	}
	return nil, fmt.Errorf("helm %s: %s", args[0], sanitize.Text(withoutUserinfo(message)))
}

var userinfo = regexp.MustCompile(`://[^/\s]*@`)

// withoutUserinfo removes the user and the password from each URL in a text.
func withoutUserinfo(text string) string { return userinfo.ReplaceAllString(text, "://") }

// helmHints adds the next step to Helm's messages, which are all that it reports about a failure.
var helmHints = []struct{ symptom, remedy string }{
	{"missing in charts/ directory", "Run `helm dependency build` on the chart first."},
	{plainHTTPSymptom, "To allow plain HTTP, use --insecure."},
	{"chart requires kubeVersion", "If your sites run another version of Kubernetes, set `kube_version`."},
	{"execution error at", placeholderHint},
	{"nil pointer evaluating", placeholderHint},
	{"specifications of the schema", placeholderHint},
}

const (
	plainHTTPSymptom = "HTTP response to HTTPS client"
	placeholderHint  = "If the chart needs values that each site sets, give examples in `placeholder_values`."
)
