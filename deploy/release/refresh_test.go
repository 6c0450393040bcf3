package release_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/internal/systemtest"
)

const (
	packagesPath  = "deploy/release/debian.packages"
	referencePath = "docs/reference/cli.md"
	refresh       = "CURL_HOME=. refresh <list"
	packageList   = "libc6 2.41-12+deb13u1 amd64 0123\nopenssh-server 1:10.0p1-7~bpo1 amd64 4567\n"
)

// newRefreshCheckout returns a checkout whose real curl reaches only a stand-in for K3s's servers on loopback. Its
// channel names latest, or fails if that is empty. The release v1.2.5+k3s1 lacks its files for arm64.
func newRefreshCheckout(t *testing.T, latest, packages string) checkout {
	t.Helper()
	systemtest.Needs(t, "curl")
	mux := http.NewServeMux()
	if latest != "" {
		mux.HandleFunc("update.k3s.io/v1-release/channels/v1.2", func(w http.ResponseWriter, r *http.Request) {
			http.Redirect(w, r, "https://github.com/k3s-io/k3s/releases/tag/"+latest, http.StatusFound)
		})
	}
	mux.HandleFunc("github.com/k3s-io/k3s/releases/download/{version}/{file}", func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.PathValue("file") == "sha256sum-amd64.txt":
			fmt.Fprintf(w, "%s  k3s\n%s  k3s\n%[1]s  k3s-airgap-images-amd64.tar.zst\n", digest("a"), digest("b"))
		case r.PathValue("version") != "v1.2.5+k3s1":
			fmt.Fprintf(w, "%s  k3s-arm64\n%[1]s  k3s-airgap-images-arm64.tar.zst\n", digest("a"))
		}
	})
	server := httptest.NewTLSServer(mux)
	t.Cleanup(server.Close)
	c := newCheckout(t, map[string]string{
		".curlrc": fmt.Sprintf("insecure\nconnect-to = \"::%s\"\n", server.Listener.Addr()),
		"list":    packages, referencePath: "(default v1.2.3+k3s1)\n", workflowPath: "- uses: a/b@v1\n",
	})
	require.NoError(t, os.Remove(filepath.Join(c.root, "bin/curl")))
	return c
}

func TestRefresh_TakesCurrentPatches(t *testing.T) {
	for latest, want := range map[string]string{
		"v1.2.3+k3s1": "v1.2.3+k3s1", "v1.2.3+k3s2": "v1.2.3+k3s2", "v1.2.10%2Bk3s1": "v1.2.10+k3s1",
	} {
		c := newRefreshCheckout(t, latest, packageList)
		c.mustRun(refresh)
		require.Contains(t, c.read(versionPath), `"`+want+`"`)
		require.Equal(t, "(default "+want+")\n", c.read(referencePath))
		require.Equal(t, 4, strings.Count(c.read(checksumsPath), digest("a")+"  "+want+"/"))
		require.NotContains(t, c.read(checksumsPath), digest("b"), "a second checksum for one file")
		require.Equal(t, "libc6 2.41-12+deb13u1\nopenssh-server 1:10.0p1-7~bpo1\n", c.read(packagesPath))
		require.Equal(t, "- uses: a/b@v1\n", c.read(workflowPath), "a workflow's token cannot push a changed workflow")
	}
}

func TestRefresh_ChangesNothingForBadAnswer(t *testing.T) {
	for name, tc := range map[string]struct{ latest, packages, mention string }{
		"no channel":            {"", packageList, "cannot find"},
		"an older patch":        {"v1.2.2+k3s9", packageList, "older"},
		"another minor version": {"v1.20.4+k3s1", packageList, "not a release"},
		"a pre-release":         {"v1.2.4-rc1+k3s1", packageList, "not a release"},
		"code":                  {`v1.2.4+k3s1";x="`, packageList, "not a release"},
		"missing checksums":     {"v1.2.5+k3s1", packageList, "checksum"},
		"no packages":           {"v1.2.4+k3s1", "", "not a list"},
		"not packages":          {"v1.2.4+k3s1", packageList + "$(id) 1\n", "not a list"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newRefreshCheckout(t, tc.latest, tc.packages)
			c.mustFail(refresh, tc.mention)
			require.Contains(t, c.read(versionPath), `"v1.2.3+k3s1"`)
			require.NoFileExists(t, filepath.Join(c.root, checksumsPath))
			require.NoFileExists(t, filepath.Join(c.root, packagesPath))
		})
	}
}

func TestMonthlyWorkflow_WritesOnlyWithoutForeignCode(t *testing.T) {
	var workflow struct {
		On          map[string]any
		Permissions map[string]string
		Jobs        map[string]struct {
			Container   any
			Permissions map[string]string
			Steps       []struct{ Uses, Run string }
		}
	}
	require.NoError(t, yaml.Unmarshal([]byte(readFile(t, "../../.github/workflows/monthly.yml")), &workflow))
	for trigger := range workflow.On {
		require.Contains(t, []string{"schedule", "workflow_dispatch"}, trigger, "a pull request must not start it")
	}
	require.Empty(t, workflow.Permissions)
	require.Len(t, workflow.Jobs, 2)
	require.Equal(t, map[string]string{"contents": "read"}, workflow.Jobs["debian"].Permissions)

	propose := workflow.Jobs["propose"]
	require.Equal(t, map[string]string{"contents": "write", "pull-requests": "write"}, propose.Permissions)
	require.Nil(t, propose.Container)
	for _, step := range propose.Steps {
		require.Empty(t, step.Uses)
		require.NotContains(t, step.Run, "${{", "the other job's output must not become a part of a script")
	}
}
