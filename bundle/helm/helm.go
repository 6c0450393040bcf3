// Package helm applies Helm charts to the local cluster with the helm program. Its caller decides when.
//
// Labels on Helm's release records say what is installed, so the package keeps no state. Every step can be interrupted
// and repeated. Nothing here deletes a volume.
package helm

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/muster-edge/muster/internal/process"
)

// ID identifies a release.
type ID struct{ Namespace, Name string }

func (id ID) String() string { return id.Namespace + "/" + id.Name }

// Chart is a chart with its values, and the release that it is installed as.
type Chart struct {
	ID
	// Archive returns the path of the packaged chart, and Digest identifies its content.
	Archive func() (string, error)
	Digest  string
	// Defaults and Values are values files: the bundle's, and the site's, which takes precedence and is secret.
	Defaults, Values string
	// Sensitive are further values files that no message may quote.
	Sensitive []string

	// Replace allows deleting and recreating objects whose immutable fields have changed.
	Replace bool
	// Adopt allows taking over objects that exist, and belong to no release or to another.
	Adopt bool
	// ClientSideApply selects Helm 3's method of updating objects.
	ClientSideApply bool
}

// Fingerprint identifies what a release was made from.
type Fingerprint struct {
	// Chart covers the archive and the defaults. Values is empty if the site has none for the chart.
	Chart, Values string
}

// Fingerprint returns the fingerprint of the release that results from the chart.
func (c Chart) Fingerprint() Fingerprint {
	hash := func(text string) string {
		sum := sha256.Sum256([]byte(text))
		return hex.EncodeToString(sum[:16]) // a label's value has at most 63 characters
	}
	f := Fingerprint{Chart: hash(c.Digest + "\n" + c.Defaults)}
	if c.Values != "" {
		f.Values = hash(c.Values)
	}
	return f
}

// Finder returns the path of the helm program. *release.HelmFinder implements it.
type Finder interface {
	Find(context.Context) (string, error)
}

// Client manages the releases of one cluster. It is not safe for concurrent use.
type Client struct {
	Binary     Finder
	Kubeconfig string
	// Dir is Helm's home directory. It exists only while Helm runs.
	Dir string
}

// renderTimeout is how long Helm may take without hooks. Its own timeout covers neither templates nor requests.
const renderTimeout = 3 * time.Minute

// run runs a command of Helm that takes a release and a chart, and returns its output. It kills Helm after the timeout.
// postRender may be nil.
func (s *session) run(
	ctx context.Context, timeout time.Duration, command string, chart Chart, postRender postRenderer, flags ...string,
) ([]byte, error) {
	if err := errors.Join(os.RemoveAll(s.Dir), os.MkdirAll(s.Dir, 0o700)); err != nil {
		return nil, err
	}
	defer os.RemoveAll(s.Dir)
	defaults := filepath.Join(s.Dir, "defaults.yaml")
	if err := os.WriteFile(defaults, []byte(chart.Defaults), 0o600); err != nil {
		return nil, err
	}
	archive, err := chart.Archive()
	if err != nil {
		return nil, err
	}
	args := []string{command, chart.Name, archive, "--namespace", chart.Namespace, "--values", defaults}
	args = append(append(args, "--values", "-"), flags...)
	stdout := process.Buffer{Limit: process.MaxOutputSize}
	stderr := process.Buffer{Limit: process.MaxMessageSize}
	runCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	cmd := exec.CommandContext(runCtx, s.binary, args...)
	cmd.Stdin = strings.NewReader(chart.Values)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	// Root's plugins, HELM_* variables and proxies must not change the result.
	cmd.Env = []string{"HOME=" + s.Dir, "KUBECONFIG=" + s.Kubeconfig}
	cmd.Dir = s.Dir
	cmd.WaitDelay = time.Second
	// Helm must not outlive the agent. The signal is sent when the starting thread exits (golang/go#27505).
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	waitForPostRenderer := func() error { return nil }
	if postRender != nil {
		if waitForPostRenderer, err = postRender.attach(cmd); err != nil {
			return nil, err
		}
	}
	err = cmd.Run()
	if err == nil && stdout.IsTruncated() {
		err = process.ErrOutputTooLarge
	}
	if err := cmp.Or(ctx.Err(), waitForPostRenderer()); err != nil {
		return nil, err
	}
	if err != nil && runCtx.Err() != nil {
		return nil, fmt.Errorf("%w: `helm %s` did not finish within %s", errHelmFailed, command, timeout)
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() {
		text := "\n" + stderr.String()
		if _, message, found := strings.Cut(text, "\nError: "); found { // warnings precede it
			text = strings.TrimPrefix(message, "UPGRADE FAILED: ")
		}
		text, _, _ = strings.Cut(text, "\n\nUse --debug flag")
		return nil, fmt.Errorf("%w: %s", errHelmFailed, text)
	}
	if err != nil {
		return nil, fmt.Errorf("run helm: %w", err)
	}
	return []byte(stdout.String()), nil
}

// secrets returns all values that must be redacted, as a stream of YAML documents.
func (c Chart) secrets() string {
	return strings.Join(append([]string{c.Values}, c.Sensitive...), "\n---\n")
}
