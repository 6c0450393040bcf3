package login

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
)

const (
	siteKubeconfig = `current-context: home
contexts: [{name: home, context: {cluster: home, user: muster-home}}]
clusters: [{name: home, cluster: {server: "https://127.0.0.1:20000"}}]
users: [{name: muster-home, user: {exec: {command: muster, args: [kubernetes-credential]}}}]
`
	userKubeconfig = `contexts: [{name: home, context: {cluster: home, user: home, namespace: web}}]
clusters: [{name: home, cluster: {server: "https://192.0.2.1", certificate-authority: relative/ca.crt}}]
users: [{name: home, user: {token: secret}}]
`
)

func writeFile(t *testing.T, text string) string {
	file := filepath.Join(t.TempDir(), "config")
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	return file
}

func load(t *testing.T, file string) *clientcmdapi.Config {
	config, err := clientcmd.LoadFromFile(file)
	require.NoError(t, err)
	return config
}

func TestAddContext_ChangesNothingElse(t *testing.T) {
	file := writeFile(t, userKubeconfig)
	require.NoError(t, os.Symlink(file, file+".link"))
	t.Setenv("KUBECONFIG", file+".link")
	before := load(t, file)

	require.NoError(t, addContext(io.Discard, "home", siteKubeconfig))
	config := load(t, file)
	require.Equal(t, "muster-home", config.CurrentContext)
	config.Contexts["muster-home"].Namespace = "chosen"
	require.NoError(t, clientcmd.WriteToFile(*config, file))

	require.NoError(t, addContext(io.Discard, "home", strings.ReplaceAll(siteKubeconfig, "20000", "20001")))
	config = load(t, file)
	require.Equal(t, "chosen", config.Contexts["muster-home"].Namespace)
	require.Equal(t, "https://127.0.0.1:20001", config.Clusters["muster-home"].Server)

	require.NoError(t, RemoveContext("home"))
	require.Equal(t, before, load(t, file))
}

func TestAddContext_CreatesFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), ".kube", "config")
	t.Setenv("KUBECONFIG", file)
	require.NoError(t, RemoveContext("home"))
	require.NoError(t, addContext(io.Discard, "home", siteKubeconfig))
	require.Equal(t, "muster-home", load(t, file).CurrentContext)
}

func TestAddContext_RefusesForeignEntryAndDamagedFile(t *testing.T) {
	for _, text := range []string{strings.ReplaceAll(userKubeconfig, "home", "muster-home"), "clusters: ["} {
		file := writeFile(t, text)
		for _, list := range []string{file, writeFile(t, "") + string(filepath.ListSeparator) + file} {
			t.Setenv("KUBECONFIG", list)
			require.Error(t, addContext(io.Discard, "home", siteKubeconfig))
			after, err := os.ReadFile(file)
			require.NoError(t, err)
			require.Equal(t, text, string(after))
		}
	}
}
