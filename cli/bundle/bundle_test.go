package bundle

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/upgrade/image"
)

func TestBundlePack_WritesWhatInspectShows(t *testing.T) {
	t.Setenv("HELM_BIN", "/nonexistent/helm") // plain manifests need none
	dir := t.TempDir()
	write := func(name, text string) string {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
		return filepath.Join(dir, name)
	}
	write("pod.yaml", "{apiVersion: v1, kind: Pod, spec: {containers: [{image: web}]}}")
	spec := write("bundle.yaml", "charts: [{name: web, namespace: shop, manifests: pod.yaml}]\n"+
		"images: [{name: web, from: 'ocifile:"+bundletest.ImageLayout(t, []string{image.DefaultPlatform()})+"'}]")
	archive := filepath.Join(dir, "new", "shop.tar")
	packed := clitest.Run(t, "", "bundle", "pack", spec, "--out", archive, "--version", "v9")
	require.Equal(t, api.ExitOK, packed.Code, packed.Stderr)
	require.Contains(t, packed.Stderr, "docker.io/library/web:latest", "progress")

	var info Info
	shown := clitest.Run(t, "", "image", "inspect", "ocifile:"+archive, "-o", "json")
	require.NoError(t, json.Unmarshal([]byte(shown.Stdout), &info), shown.Stderr)
	require.Equal(t, packed.Stdout, info.Digest+"\n")
	require.Equal(t, "v9", info.Version)
	require.Equal(t, "shop", info.Charts[0].Namespace)
	require.Less(t, info.Images[0].Bytes, info.Bytes)
	require.Contains(t, clitest.Run(t, "", "image", "inspect", "ocifile:"+archive).Stdout, "docker.io/library/web:latest")

	key := write("cosign.pub", string(bundletest.NewKey(t).Public))
	require.Equal(t, api.ExitRefused, clitest.Run(t, "", "image", "inspect", "ocifile:"+archive, "--key", key).Code)

	for _, args := range [][]string{
		{"bundle", "pack", spec, "--version", "v9"},
		{"bundle", "pack", spec, "--out", archive},
		{"bundle", "pack", spec + ".missing", "--out", archive},
		{"bundle", "pack", spec, "--version", "v9", "--out", dir + "/registry.example/shop:v9"},
		{"bundle", "pack", spec, "--version", "v9", "--out", dir + "/shop.tar.gz"},
		{"image", "check", "ocifile:" + archive},
	} {
		require.Equal(t, api.ExitUsage, clitest.Run(t, "", args...).Code, args)
	}
	write("Chart.yaml", "")
	needsHelm := write("helm.yaml", "{version: v1, charts: [{name: a, namespace: b, chart: .}]}")
	failed := clitest.Run(t, "", "bundle", "pack", needsHelm, "--out", archive)
	require.Equal(t, api.ExitFailed, failed.Code)
	require.Contains(t, failed.Stderr, "HELM_BIN")
}

func TestBundlePack_ListsImagesWithoutRegistry(t *testing.T) {
	t.Chdir(t.TempDir())
	const pod = `{apiVersion: v1, kind: Pod, metadata: {name: p},
  spec: {containers: [{image: "a.invalid/web:1", args: ["--helper=a.invalid/helper:1"]}]}}`
	require.NoError(t, os.WriteFile("pod.yaml", []byte(pod), 0o600))
	const spec = "charts: [{name: a, namespace: b, manifests: pod.yaml}]"
	require.NoError(t, os.WriteFile("bundle.yaml", []byte(spec), 0o600))
	listed := clitest.Run(t, "", "bundle", "pack", "bundle.yaml", "--list-images")
	require.Equal(t, api.ExitOK, listed.Code, listed.Stderr)
	require.Equal(t, `IMAGE               ACTION     FOUND IN
a.invalid/helper:1  undecided  a: Pod/p, --helper
a.invalid/web:1     include    a: Pod/p
`, listed.Stdout)

	refused := clitest.Run(t, "", "bundle", "pack", "bundle.yaml", "--version", "v1", "--out", "new/a.tar")
	require.Equal(t, api.ExitUsage, refused.Code)
	require.Contains(t, refused.Stderr, "a.invalid/helper:1")
	entries, err := os.ReadDir(".")
	require.NoError(t, err)
	require.Len(t, entries, 2, "neither command writes anything")
}
