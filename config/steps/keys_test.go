package steps

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twpayne/go-vfs/v5"
)

func TestPurgeScript_NamesKeyFiles(t *testing.T) {
	script, err := os.ReadFile("../../deploy/package/postrm")
	require.NoError(t, err)
	require.Subset(t, strings.Fields(string(script)), []string{keysDir, sshdKeysFile})
}

func TestConfigureSSHD_AddsKeysToAnyConfiguration(t *testing.T) {
	const (
		include  = "Include /etc/ssh/sshd_config.d/*.conf\n"
		ours     = "AuthorizedKeysFile /run/muster-keys/%u "
		standard = ours + ".ssh/authorized_keys .ssh/authorized_keys2\n"
		own      = "AuthorizedKeysFile /keys/%u\n"
	)
	for name, c := range map[string]struct{ main, dropIn, file, want string }{
		"default":             {include + "#" + own, "", sshdKeysFile, standard},
		"own files":           {include + own, "", sshdKeysFile, ours + "/keys/%u\n"},
		"own files, drop-in":  {include + "AuthorizedKeysFile a\n", own, sshdKeysFile, ours + "/keys/%u\n"},
		"own files of a user": {include + "Match User git\n" + own, "", sshdKeysFile, standard},
		"no Include":          {"Port 22\n", "", sshdConfig, standard + "Port 22\n"},
		"empty":               {"", "", sshdConfig, standard},
		"late Include":        {own + include, "", sshdConfig, ours + "/keys/%u\n" + own + include},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			r := Runner{FS: vfs.NewPathFS(vfs.OSFS, root), Shell: &recordingShell{}}
			require.NoError(t, replaceFile(r.FS, sshdConfig, c.main, 0o644))
			require.NoError(t, replaceFile(r.FS, sshdConfig+".d/50-own.conf", c.dropIn, 0o644))
			require.NoError(t, r.configureSSHD(t.Context()))
			require.NoFileExists(t, root+sshdKeysFile, "a host without configured keys is left alone")

			require.NoError(t, addKeys(r.FS, "ann", []string{testKey}))
			for range 2 {
				require.NoError(t, r.configureSSHD(t.Context()))
				text, err := r.FS.ReadFile(c.file)
				require.NoError(t, err)
				require.Equal(t, c.want, string(text))
			}
		})
	}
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
	for _, stage := range []string{"initramfs", "boot", "network"} {
		online = stage == "network"
		require.NoError(t, Runner{FS: machine, Shell: &recordingShell{}, HTTP: server.Client()}.RunStage(t.Context(), stage, c))
	}
	for _, name := range []string{"ann", "bob"} {
		keys, err := machine.ReadFile(keysDir + "/" + name)
		require.NoError(t, err)
		require.Contains(t, string(keys), testKey)
	}
}
