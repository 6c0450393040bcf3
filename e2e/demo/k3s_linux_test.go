package demo

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli"
	"github.com/muster-edge/muster/k3s/release"
)

// TestMain lets the test binary serve as bin/muster.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == "muster" {
		os.Exit(cli.Main(os.Args[1:]))
	}
	os.Exit(m.Run())
}

// Each K3s prints its name, and succeeds if a site would become ready with it.
const (
	realK3s   = "#!/bin/sh\necho real\n"
	brokenK3s = "#!/bin/sh\necho broken\nexit 1\n"
	fakeK3s   = "#!/bin/sh\necho fake\n"

	images     = "air-gap images"
	imagesName = "k3s-airgap-images-" + runtime.GOARCH + ".tar.zst"
	pinsPath   = "deploy/release/k3s.sha256"
)

// checksums lists the checksums of a release with the given binary.
func checksums(prefix, k3s string) string {
	var list strings.Builder
	for name, content := range map[string]string{"k3s": k3s, "k3s-arm64": k3s, imagesName: images} {
		fmt.Fprintf(&list, "%x  %s%s\n", sha256.Sum256([]byte(content)), prefix, name)
	}
	return list.String()
}

// mirror serves one binary with the checksum of another.
func mirror(served, listed string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		switch path.Base(r.URL.Path) {
		case "k3s", "k3s-arm64":
			fmt.Fprint(w, served)
		case imagesName:
			fmt.Fprint(w, images)
		default:
			fmt.Fprint(w, checksums("", listed))
		}
	}
}

func hangUp(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

func neverRespond(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }

func writeFiles(t *testing.T, dir string, files map[string]string) {
	t.Helper()
	for name, content := range files {
		file := filepath.Join(dir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(file), 0o755))
		require.NoError(t, os.WriteFile(file, []byte(content), 0o755))
	}
}

// newCheckout returns a directory with the real scripts and CLI, and stubs for whatever compiles.
func newCheckout(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir+"/hack", os.DirFS("../../hack")))
	writeFiles(t, dir, map[string]string{
		"e2e/k3slab/prepare":     "#!/bin/sh\n",
		"e2e/k3slab/build":       "#!/bin/sh\necho build >>events\necho bin/fake\n",
		"e2e/fixtures/pod-image": "#!/bin/sh\n",
		"bin/fake":               fakeK3s,
		"bin/broken":             brokenK3s,
		"events":                 "",
	})
	self, err := os.Executable()
	require.NoError(t, err)
	require.NoError(t, os.Symlink(self, dir+"/bin/muster"))
	return dir
}

// demoWithoutLab uses hack/demo-k3s.sh as hack/demo does.
const demoWithoutLab = `set -euo pipefail
work=$PWD
. hack/demo-k3s.sh
start() { "$1" >>events; }
report() { echo report >>events; }
check_k3s_choice
fetch_k3s
start_k3s start report true
describe_k3s`

func TestDemo_ChoosesK3s(t *testing.T) {
	working := mirror(realK3s, realK3s)
	broken := mirror(brokenK3s, brokenK3s)
	pins := func(k3s string) map[string]string {
		return map[string]string{pinsPath: checksums(release.DefaultVersion+"/", k3s)}
	}
	for name, c := range map[string]struct {
		mirror http.HandlerFunc
		env    []string
		files  map[string]string
		events string
		code   int
	}{
		"download":       {mirror: working, events: "real"},
		"unreachable":    {mirror: hangUp, events: "build fake"},
		"silent":         {mirror: neverRespond, events: "build fake"},
		"not found":      {mirror: http.NotFound, events: "build fake"},
		"not ready":      {mirror: broken, events: "broken report build fake"},
		"wrong checksum": {mirror: mirror(brokenK3s, realK3s), code: api.ExitRefused},
		"fake not ready": {
			mirror: hangUp, files: map[string]string{"bin/fake": brokenK3s}, events: "build broken", code: api.ExitFailed,
		},

		"pinned":           {mirror: working, files: pins(realK3s), events: "real"},
		"differs from pin": {mirror: broken, files: pins(realK3s), code: api.ExitRefused},
		"unpinned version": {mirror: working, files: pins(brokenK3s), env: []string{"K3S_VERSION=v1.35.1+k3s1"}, events: "real"},

		"explicit fake":        {mirror: working, env: []string{"K3S_BIN=fake"}, events: "build fake"},
		"explicit unreachable": {mirror: hangUp, env: []string{"K3S_BIN=download"}, code: api.ExitFailed},
		"explicit not ready":   {mirror: broken, env: []string{"K3S_BIN=download"}, events: "broken", code: api.ExitFailed},
		"explicit file":        {mirror: working, env: []string{"K3S_BIN=bin/broken"}, events: "broken", code: api.ExitFailed},
		"missing file":         {mirror: working, env: []string{"K3S_BIN=bin/none"}, code: api.ExitUsage},
	} {
		t.Run(name, func(t *testing.T) {
			dir := newCheckout(t)
			writeFiles(t, dir, c.files)
			t.Parallel() // only now: a fork while a script is open for writing causes ETXTBSY (golang/go#22315)
			server := httptest.NewServer(c.mirror)
			defer server.Close()

			demo := exec.CommandContext(t.Context(), "bash", "-c", demoWithoutLab)
			demo.Dir = dir
			demo.Env = append([]string{"PATH=" + os.Getenv("PATH"), "HOME=" + dir, "K3S_MIRROR=" + server.URL}, c.env...)
			output, err := demo.CombinedOutput()
			require.Equal(t, c.code, demo.ProcessState.ExitCode(), "%v: %s", err, output)
			recorded, err := os.ReadFile(dir + "/events")
			require.NoError(t, err)
			events := strings.Fields(string(recorded))
			require.Equal(t, c.events, strings.Join(events, " "), "%s", output)
			if c.code == api.ExitOK {
				require.Contains(t, string(output), "ran the "+events[len(events)-1]+" K3s")
			}
		})
	}
}

// This runs the whole demo, which needs root.
func TestLongDemo_ContinuesWithFakeIfK3sDoesNotStart(t *testing.T) {
	const complaint = "this K3s does not start"
	const k3s = "#!/bin/sh\n[ $1 = --version ] && exec echo 'k3s version " + release.DefaultVersion + " (0)'\n" +
		"echo " + complaint + "\nexit 1\n"
	server := httptest.NewServer(mirror(k3s, k3s))
	defer server.Close()
	cache, err := os.UserCacheDir()
	require.NoError(t, err)

	demo := exec.CommandContext(t.Context(), "../../hack/demo")
	// Share the user's build caches, but keep this download out of them.
	demo.Env = slices.Concat([]string{"GOCACHE=" + cache + "/go-build", "K3SLAB_CACHE=" + cache + "/muster"}, os.Environ(),
		[]string{"XDG_CACHE_HOME=" + t.TempDir(), "MUSTER_LAB_DIR=" + t.TempDir()},
		[]string{"K3S_BIN=", "K3S_MIRROR=" + server.URL, "K3S_VERSION=v1.36.0+k3s0", "DEMO_EXIT=1"}) // never pinned
	var output strings.Builder
	demo.Stdout = io.MultiWriter(&output, t.Output())
	demo.Stderr = demo.Stdout
	require.NoError(t, demo.Run())
	require.Contains(t, output.String(), "ran the fake K3s")

	logs, err := exec.CommandContext(t.Context(), "tar", "-xzOf", "../../build/demo-report.tar.gz").Output()
	require.NoError(t, err)
	require.Contains(t, string(logs), complaint)
}
