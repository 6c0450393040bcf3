package steps

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/mudler/yip/pkg/schema"
	"github.com/stretchr/testify/require"
	"github.com/twpayne/go-vfs/v5/vfst"
)

func TestRevokeStaleKeys_RemovesOnlyFormerlyConfiguredKeys(t *testing.T) {
	const ann, bob, guest = "ssh-ed25519 AAAA ann", "ssh-ed25519 BBBB bob", "ssh-ed25519 CCCC guest"
	files, done, err := vfst.NewTestFS(map[string]any{
		"/home/ops/.ssh/authorized_keys": ann + "\n" + bob + "\n" + guest + "\n",
		"/root/.ssh/authorized_keys":     ann + "\n",
		"/usr/local/.keep":               "",
	})
	require.NoError(t, err)
	defer done()
	gives := func(ops, root []string) {
		t.Helper()
		require.NoError(t, revokeStaleKeys(files, map[string][]schema.Stage{"initramfs": {
			{Users: map[string]schema.User{"ops": {SSHAuthorizedKeys: ops}}}, {SSHKeys: map[string][]string{"root": root}},
		}}))
	}
	has := func(file, want string) {
		t.Helper()
		text, err := files.ReadFile(file)
		require.NoError(t, err)
		require.Equal(t, want, string(text))
	}
	for range 2 {
		gives([]string{ann, bob, "github:carl"}, []string{ann})
		has("/home/ops/.ssh/authorized_keys", ann+"\n"+bob+"\n"+guest+"\n")
	}
	gives([]string{bob}, nil)
	has("/home/ops/.ssh/authorized_keys", bob+"\n"+guest+"\n")
	has("/root/.ssh/authorized_keys", "")
	require.NoError(t, files.RemoveAll("/home/ops"))
	gives(nil, nil)
}

func TestFetchedKeys_WaitForNetworkStage(t *testing.T) {
	online := false
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if !online {
			t.Error("a key was fetched before the network was up")
		}
		fmt.Fprintln(w, testKey)
	}))
	defer server.Close()
	machine, err := newScratchFS()
	require.NoError(t, err)
	defer machine.remove()
	c := parseStages(t, strings.ReplaceAll(`
  initramfs: [{users: {ann: {ssh_authorized_keys: ["URL/ann"]}, bob: {}}}]
  boot.after: [{authorized_keys: {bob: ["URL/bob"]}}]
`, "URL", server.URL))
	c.Incomplete = true // there are no earlier keys to revoke
	for _, stage := range []string{"initramfs", "boot", "network"} {
		online = stage == "network"
		require.NoError(t, Runner{FS: machine, Shell: &recordingShell{}, HTTP: server.Client()}.RunStage(t.Context(), stage, c))
	}
	for _, name := range []string{"ann", "bob"} {
		keys, err := machine.ReadFile("/home/" + name + "/.ssh/authorized_keys")
		require.NoError(t, err)
		require.Contains(t, string(keys), testKey)
	}
}
