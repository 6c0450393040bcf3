package steps

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

const otherKey = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIO3jvbTrW5R5hXGvF0w8kD5b5b9mP7oV3D6mO0xq2k1T other"

func keyServer(t *testing.T, handler http.HandlerFunc) *httptest.Server {
	t.Helper()
	server := httptest.NewUnstartedServer(handler)
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	t.Cleanup(server.Close)
	return server
}

// keyMachine is a file system on which the user ann, whose home is not the default, gets SSH keys.
type keyMachine struct {
	t      *testing.T
	files  *scratchFS
	client *http.Client
}

func newKeyMachine(t *testing.T, client *http.Client) keyMachine {
	t.Helper()
	files, err := newScratchFS()
	require.NoError(t, err)
	t.Cleanup(files.remove)
	return keyMachine{t, files, client}
}

// run runs a stage of a configuration that gives ann these entries.
func (m keyMachine) run(stage string, entries ...string) error {
	var list strings.Builder
	for _, entry := range entries {
		fmt.Fprintf(&list, "%q,", entry)
	}
	c := parseStages(m.t, "  initramfs: [{users: {ann: {homedir: /var/ann, ssh_authorized_keys: ["+list.String()+"]}}}]")
	return Runner{FS: m.files, Shell: &recordingShell{}, HTTP: m.client, Managed: true}.RunStage(m.t.Context(), stage, c)
}

func (m keyMachine) boot(entries ...string) error {
	require.NoError(m.t, m.files.root.RemoveAll("run"))
	require.NoError(m.t, m.run("initramfs", entries...))
	return m.run("network", entries...)
}

func (m keyMachine) keys() (keys []string) {
	for _, line := range readKeys(m.files, keysDir+"/ann") {
		key, _, _ := strings.Cut(line, " source-")
		keys = append(keys, key)
	}
	return keys
}

func TestFetchedKeys_RequireAnAuthenticatedServer(t *testing.T) {
	var requests atomic.Int32
	attacker := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		fmt.Fprintln(w, otherKey)
	})
	plain := httptest.NewServer(attacker)
	defer plain.Close()
	selfSigned := keyServer(t, attacker)
	redirecting := keyServer(t, http.RedirectHandler(plain.URL, http.StatusFound).ServeHTTP)
	referring := keyServer(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, plain.URL+"/x", testKey) })

	for name, c := range map[string]struct {
		source string
		client *http.Client
		err    string
	}{
		"unknown authority":       {selfSigned.URL, nil, "certificate"},
		"second line of an entry": {"# ann\n" + selfSigned.URL + "\n", nil, "certificate"},
		"http":                    {plain.URL, nil, "https URL"},
		"redirect to http":        {redirecting.URL, redirecting.Client(), "from https to http"},
		"URL in the response":     {referring.URL, referring.Client(), ""},
	} {
		t.Run(name, func(t *testing.T) {
			m := newKeyMachine(t, c.client)
			err := m.boot(strings.Replace(c.source, "://", "://ann:hunter2@", 1))
			if c.err != "" {
				require.ErrorContains(t, err, c.err)
				require.NotContains(t, err.Error(), "hunter2")
			}
			require.Zero(t, requests.Load())
			require.NotContains(t, m.keys(), otherKey)
		})
	}
}

func TestFetchedKeys_AreRemoved(t *testing.T) {
	systemtest.Needs(t, "root")
	var response atomic.Value
	server := keyServer(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, response.Load()) })
	m := newKeyMachine(t, server.Client())
	response.Store(testKey + "\n" + otherKey + "\n")
	require.NoError(t, m.boot(server.URL))
	require.Equal(t, []string{testKey, otherKey}, m.keys())

	require.NoError(t, m.files.root.RemoveAll("run"))
	require.NoError(t, m.run("initramfs", server.URL))
	require.Equal(t, []string{testKey, otherKey}, m.keys(), "they work before the network is up")

	response.Store("<html>Log in to this network</html>")
	require.ErrorContains(t, m.boot(server.URL), "no SSH key")
	require.Equal(t, []string{testKey, otherKey}, m.keys(), "a failed fetch keeps the keys")

	response.Store(otherKey)
	require.NoError(t, m.boot(server.URL))
	require.Equal(t, []string{otherKey}, m.keys(), "the server no longer lists a key")

	require.NoError(t, m.run("initramfs"))
	require.Empty(t, m.keys(), "the configuration no longer names the source")
	require.NoError(t, m.run("initramfs", server.URL))
	require.Empty(t, m.keys(), "its cache is gone too")

	require.NoError(t, m.boot(server.URL, otherKey))
	response.Store("")
	require.NoError(t, m.boot(server.URL, otherKey))
	require.Equal(t, []string{otherKey}, m.keys(), "the configuration lists the key itself")
}

func TestKeyURL_ExpandsProviders(t *testing.T) {
	for source, want := range map[string]string{
		"github:ada": "https://github.com/ada.keys", "gitlab:ada": "https://gitlab.com/ada.keys",
	} {
		u, err := keyURL(source)
		require.NoError(t, err)
		require.Equal(t, want, u.String())
	}
}
