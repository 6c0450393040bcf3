package pack

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/upgrade/bundle/bundletest"
)

// realHelm returns HELM_BIN, or a Helm that is built from source.
func realHelm(t *testing.T) HelmProgram {
	t.Helper()
	if path := os.Getenv("HELM_BIN"); path != "" {
		return HelmProgram{Path: path}
	}
	out, err := exec.CommandContext(t.Context(), "../../../e2e/helm/build").Output()
	require.NoError(t, err, "build Helm")
	return HelmProgram{Path: strings.TrimSpace(string(out))}
}

func TestLongHelm_PackagesReproduciblyAndRendersHooks(t *testing.T) {
	hook := func(when, image string) string {
		return strings.Replace(pod(image), "name: p", "name: p, annotations: {helm.sh/hook: "+when+"}", 1)
	}
	helm, source := realHelm(t), bundletest.ImageLayout(t, []string{amd64})
	dir := writeFiles(t, map[string]string{
		"till/Chart.yaml":             "{apiVersion: v2, name: till, version: 1.0.0}",
		"till/templates/pod.yaml":     `{{ $_ := required "set a password" .Values.password }}` + pod("till:{{ .Values.tag }}"),
		"till/templates/test.yaml":    hook("test", "test"),
		"till/templates/migrate.yaml": "{{ if .Release.IsUpgrade }}" + hook("pre-upgrade", "migrate") + "{{ end }}",
		"values.yaml":                 "tag: 9", "example.yaml": "password: x",
		"bundle.yaml": `
version: v9
platforms: [linux/amd64]
charts: [{name: till, namespace: shop, chart: till, values: values.yaml, placeholder_values: example.yaml}]
images: [{name: "till:9", from: "ocifile:` + source + `"}]
skip_images: [migrate]`,
	})
	first, err := pack(t, dir, helm)
	require.NoError(t, err)
	require.NoError(t, os.Chtimes(filepath.Join(dir, "till/templates/pod.yaml"), time.Time{}, time.Unix(1e9, 0)))
	second, err := pack(t, dir, helm)
	require.NoError(t, err)
	require.Equal(t, first, second)

	archive, err := helm.Package(t.Context(), dir+"/till")
	require.NoError(t, err)
	rendered, err := helm.Template(t.Context(), "till", "shop", archive, []byte("{tag: 9, password: x}"))
	require.NoError(t, err)
	names, err := findImages(rendered)
	require.NoError(t, err)
	require.Equal(t, []string{"docker.io/library/migrate:latest", "docker.io/library/till:9"}, names)
	_, err = helm.Template(t.Context(), "till", "shop", archive)
	require.ErrorContains(t, err, "set a password")
	require.ErrorContains(t, err, "placeholder_values")
}

func TestLongHelm_DoesNotEvaluatePlainManifests(t *testing.T) {
	const rule = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: rules}\ndata:\n  rule: |\n    {{ $labels.node }}\n    ---\n"
	archive, stream, err := wrapManifests("123", writeFiles(t, map[string]string{
		"a.yaml": "---\n" + rule, "b.json": `{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}}`,
	}))
	require.NoError(t, err)
	rendered, err := realHelm(t).Template(t.Context(), "123", "shop", archive)
	require.NoError(t, err)
	want, err := parseObjects(stream)
	require.NoError(t, err)
	got, err := parseObjects(rendered)
	require.NoError(t, err)
	require.Len(t, want, 2)
	for n := range want {
		require.Equal(t, want[n].fields, got[n].fields)
	}
}

func TestHelmProgram_PullsOverPlainHTTPOnlyIfInsecure(t *testing.T) {
	helm := HelmProgram{Path: filepath.Join(t.TempDir(), "helm")}
	const script = `#!/bin/sh
[ "$4" = --plain-http ] && echo chart >"$3/till.tgz" && exit
echo "Error: server gave HTTP response to HTTPS client" >&2; exit 1`
	require.NoError(t, os.WriteFile(helm.Path, []byte(script), 0o755))
	_, err := helm.Pull(t.Context(), "oci://registry.example/till", "", "")
	require.ErrorContains(t, err, "--insecure")
	helm.Insecure = true
	archive, err := helm.Pull(t.Context(), "oci://registry.example/till", "", "")
	require.NoError(t, err)
	require.Equal(t, "chart\n", string(archive))
}
