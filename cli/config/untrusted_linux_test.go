package config

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/internal/systemtest"
)

// installK3s installs a script as K3s, in a mount namespace of the test's own thread, and returns its path.
func installK3s(t *testing.T, script string) string {
	t.Helper()
	systemtest.Needs(t, "root")
	runtime.LockOSThread() // never unlocked, so the thread exits with the test
	require.NoError(t, unix.Unshare(unix.CLONE_NEWNS))
	require.NoError(t, unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""))
	require.NoError(t, unix.Mount("tmpfs", "/usr/local/bin", "tmpfs", 0, ""))
	const path = "/usr/local/bin/k3s"
	require.NoError(t, os.WriteFile(path, []byte(script), 0o755))
	return path
}

func TestInspectingAFile_StartsAndSendsNothing(t *testing.T) {
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
	defer server.Close()
	started := filepath.Join(t.TempDir(), "started")
	binary := installK3s(t, "#!/bin/sh\n: >"+started+"\n")
	file := clitest.WriteConfig(t, strings.NewReplacer("URL", server.URL, "PROGRAM", binary).Replace(`#cloud-config
config_url: URL/config
k3s: {enabled: true, args: ["--help=false", "--resolv-conf=/\e[2J"]}
k3s-agent: {args: ["--debug"]}
ssh_authorized_keys: [URL/key]
runcmd: [PROGRAM]
stages: {network: [{name: "\e[2J", if: PROGRAM, downloads: [{url: URL/file, path: /run/file}]}]}
`))
	for _, command := range []string{"config validate", "config show --config", "config stages list --config"} {
		r := clitest.Run(t, "", append(strings.Fields(command), file)...)
		require.Equal(t, api.ExitOK, r.Code, r.Stderr)
		require.Zero(t, requests.Load(), command)
		require.NoFileExists(t, started, command)
		require.NotContains(t, r.Stdout+r.Stderr, "\x1b", command)
	}
}
