package os

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image/imagetest"
)

// fixtureEnv passes the test machine to the background upgrade process.
const fixtureEnv = "MUSTER_TEST_BOX"

func TestMain(m *testing.M) {
	if len(os.Args) < 3 || os.Args[2] != machine.BackgroundCommand {
		machine.RunInBackground = false
		os.Exit(systemtest.HideServices(m.Run))
	}
	root := clitest.NewRoot()
	open, _, err := root.Find([]string{"site", "open"})
	if err != nil {
		panic(err)
	}
	site := open.Parent()
	site.RemoveCommand(open)
	site.AddCommand(newOpenForTest())
	if text, given := os.LookupEnv(fixtureEnv); given {
		fx := upgrade.Local()
		if err := json.Unmarshal([]byte(text), fx); err != nil {
			panic(err)
		}
		machine.Local, machine.ImageCache = func() *upgrade.Machine { return fx }, filepath.Join(fx.Run, "images")
		machine.Reboot = func(context.Context) error { return errors.New("tests must not reboot") }
	}
	os.Exit(cmdutil.Run(root, os.Args[1:]))
}

// enableBackground enables background tasks, as on a real machine, and returns their run directory.
func enableBackground(t *testing.T) (dir string) {
	machine.RunInBackground = true
	t.Cleanup(func() { machine.RunInBackground = false })
	dir = t.TempDir()
	// Fake systemd-run, because under systemd these tests may run without root.
	scope := "#!/bin/sh\nwhile [ \"${1#--}\" != \"$1\" ]; do shift; done\nexec \"$@\"\n"
	require.NoError(t, os.WriteFile(filepath.Join(dir, "systemd-run"), []byte(scope), 0o700))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	return dir
}

// enableBackground makes the fixture's upgrades run in the background.
func (fx *fixture) enableBackground(t *testing.T) (dir string) {
	t.Helper()
	text, err := json.Marshal(fx.Machine)
	require.NoError(t, err)
	t.Setenv(fixtureEnv, string(text))
	return enableBackground(t)
}

// triggerWriter calls do once text has been written to it.
type triggerWriter struct {
	bytes.Buffer
	text string
	do   func()
}

func (l *triggerWriter) Write(p []byte) (int, error) {
	n, err := l.Buffer.Write(p)
	if l.do != nil && strings.Contains(l.String(), l.text) {
		l.do()
		l.do = nil
	}
	return n, err
}

// blockingImage pushes an image to a registry that calls onPull on the first pull, and blocks until release is called.
func blockingImage(t *testing.T, onPull func()) (source string, release func()) {
	t.Helper()
	l, _ := imagetest.Packed(t, "v2")
	var pulled sync.Once
	open := make(chan struct{})
	release = sync.OnceFunc(func() { close(open) })
	source = push(t, l, newRegistry(t, func(h http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/blobs/") {
				pulled.Do(onPull)
				select {
				case <-open:
				case <-r.Context().Done():
				}
			}
			h.ServeHTTP(w, r)
		})
	}))
	t.Cleanup(release)
	return source, release
}

func TestBackgroundUpgrade_HasSameResultAsForeground(t *testing.T) {
	fx := newFixture(t, ampleSpace)
	dir := fx.enableBackground(t)
	l, digest := imagetest.Packed(t, "v2")
	fx.requireRefused(t, []string{"--run-dir", dir, "ocifile:" + l, "--key", cosignTestdata + "ec.pub"}, api.ExitRefused,
		"inspect ocifile:", "muster: ", "not signed", "cosign sign")
	fx.requireRefused(t, []string{"--run-dir", dir, "/etc"}, api.ExitUsage, "use dir:/etc")
	r := clitest.Run(t, "", "os", "upgrade", "--run-dir", dir, "ocifile:"+l, "-o", "json")
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.JSONEq(t, `{"slot":"active","id":"`+digest[7:]+`","version":"v2","unchanged":false}`, r.Stdout)
	require.Contains(t, r.Stderr, "verify slot")
	require.Equal(t, "v2", fx.slotVersions(t)["active"])
	require.NoDirExists(t, machine.ImageCache, "the upgrade ran in another process")
}

func TestBackgroundUpgrade_OutlivesCommandAndReattaches(t *testing.T) {
	fx := newFixture(t, ampleSpace)
	dir := fx.enableBackground(t)
	ctx, lose := context.WithCancel(t.Context())
	source, release := blockingImage(t, lose)
	command := []string{"os", "upgrade", "--run-dir", dir, "--insecure", source}
	var first triggerWriter
	require.Equal(t, api.ExitTimeout, clitest.RunWithStreams(ctx, nil, &first, &first, command...), first.String())
	require.Contains(t, first.String(), "the upgrade continues")

	r := clitest.Run(t, "", "os", "upgrade", "--run-dir", dir, "dir:/another")
	require.Equal(t, api.ExitRefused, r.Code)
	require.Contains(t, r.Stderr, "another upgrade is in progress; run `muster "+strings.Join(command, " ")+"` to attach")

	second := triggerWriter{text: "attached to the upgrade", do: release}
	require.Equal(t, api.ExitOK, clitest.RunWithStreams(t.Context(), nil, &second, &second, command...), second.String())
	require.Contains(t, second.String(), "inspect "+source, "earlier output is replayed")
	require.Contains(t, second.String(), "the active slot now contains v2")
	require.Equal(t, "v2", fx.slotVersions(t)["active"])
}

func TestBackgroundUpgrade_StopsOnInterrupt(t *testing.T) {
	fx := newFixture(t, ampleSpace)
	dir := fx.enableBackground(t)
	ctx, stop := signal.NotifyContext(t.Context(), os.Interrupt)
	defer stop()
	source, _ := blockingImage(t, func() { _ = unix.Kill(os.Getpid(), unix.SIGINT) })
	var output bytes.Buffer
	code := clitest.RunWithStreams(ctx, nil, &output, &output, "os", "upgrade", "--run-dir", dir, "--insecure", source)
	require.Equal(t, api.ExitFailed, code, output.String())
	require.Contains(t, output.String(), "muster: interrupted; the boot image is unchanged\n")
	require.Equal(t, initialSlots, fx.slotVersions(t))
}
