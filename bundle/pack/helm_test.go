package pack

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/bundle/bundletest"
)

// realHelm returns HELM_BIN, or a Helm that is built from source.
func realHelm(t *testing.T) HelmProgram {
	t.Helper()
	if path := os.Getenv("HELM_BIN"); path != "" {
		return HelmProgram{Path: path}
	}
	out, err := exec.CommandContext(t.Context(), "../../e2e/helm/build").Output()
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

	require.NoError(t, os.WriteFile(dir+"/example.yaml", nil, 0o600))
	_, err = pack(t, dir, helm)
	require.ErrorContains(t, err, "set a password")
	require.ErrorContains(t, err, "placeholder_values")
}

func TestLongHelm_RendersAsASite(t *testing.T) {
	files := map[string]string{
		"op/Chart.yaml":    "{apiVersion: v2, name: op, version: 1.0.0}",
		"op/crds/a.yaml":   crd("Earlier"),
		"till/Chart.yaml":  "{apiVersion: v2, name: chart, version: 1.0.0, kubeVersion: '>=1.34.0'}",
		"till/crds/a.yaml": crd("Own"),
		"till/templates/pods.yaml": `{{ range list "traefik.io/v1alpha1/Middleware" "policy/v1/PodDisruptionBudget"
  "a.example/v1/Earlier" "a.example/v1/Own" "a.example/v1/Absent" }}{{ if $.Capabilities.APIVersions.Has . }}
---
` + pod("has:{{ base . }}") + "{{ end }}{{ end }}\n---\n" +
			pod("{{ .Release.Namespace }}/{{ .Release.Name }}:{{ .Capabilities.KubeVersion.Minor }}"),
		"bundle.yaml": "charts: [{name: op, namespace: op, chart: op}, {name: till, namespace: shop, chart: till}]\n",
	}
	var warnings []string
	plan, err := newPlan(t, writeFiles(t, files), realHelm(t), &warnings)
	require.NoError(t, err)
	require.Empty(t, warnings)
	const has = "docker.io/library/has:"
	require.Equal(t, []string{
		has + "Earlier", has + "Middleware", has + "Own", has + "PodDisruptionBudget", "docker.io/shop/till:36",
	}, namesOf(plan.Images(), Include))

	files["bundle.yaml"] += "kube_version: 1.33"
	_, err = newPlan(t, writeFiles(t, files), realHelm(t), &warnings)
	require.ErrorContains(t, err, "kube_version")
}

// The site passes the joined values as one file, and stores what `helm install` prints as JSON.
func TestLongHelm_AgreesWithJoinedValuesAndRecordSize(t *testing.T) {
	dir := writeFiles(t, map[string]string{
		"till/Chart.yaml":  "{apiVersion: v2, name: till, version: 1.0.0}",
		"till/values.yaml": "{a: {removed: 0}}",
		"till/data":        noise(200 << 10),
		"till/templates/a.yaml": `{apiVersion: v1, kind: ConfigMap, metadata: {name: a},
  data: {values: {{ toJson .Values | quote }}, file: {{ .Files.Get "data" | quote }}}}`,
		"a.yaml":      "a: {kept: 1, changed: 1}\nlist: [1]\ntext: |\n  line",
		"b.yaml":      "---\na: {changed: 2, removed: null}\nlist: [2]\n",
		"bundle.yaml": "charts: [{name: till, namespace: shop, chart: till, values: [a.yaml, b.yaml]}]",
	})
	helm := realHelm(t)
	plan, err := newPlan(t, dir, helm, new([]string))
	require.NoError(t, err)
	c := plan.charts[0]
	values := stringAt(c.installed[0].fields, "data", "values")
	require.JSONEq(t, `{"a": {"kept": 1, "changed": 2}, "list": [2], "text": "line\n"}`, values)

	require.NoError(t, os.WriteFile(dir+"/joined.yaml", []byte(c.joinedValues()), 0o600))
	record, err := helm.run(t.Context(), "install", "till", dir+"/till", "--values", dir+"/joined.yaml",
		"--dry-run=client", "--output=json")
	require.NoError(t, err)
	var release struct{ Manifest string }
	require.NoError(t, json.Unmarshal(record, &release))
	objects, err := parseManifests([]byte(release.Manifest))
	require.NoError(t, err)
	require.Equal(t, values, stringAt(objects[0].fields, "data", "values"))

	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	_, err = w.Write(record)
	require.NoError(t, errors.Join(err, w.Close()))
	estimate, err := recordSize(c)
	require.NoError(t, err)
	require.InEpsilon(t, base64.StdEncoding.EncodedLen(compressed.Len()), estimate, 0.02)
}

func TestLongHelm_DoesNotEvaluatePlainManifests(t *testing.T) {
	const rule = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: rules}\ndata:\n  rule: |\n    {{ $labels.node }}\n    ---\n"
	archive, want, err := wrapManifests("123", writeFiles(t, map[string]string{
		"a.yaml": "---\n" + rule, "b.json": `{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}}`,
	}))
	require.NoError(t, err)
	rendered, err := realHelm(t).Template(t.Context(), Release{Name: "123", Namespace: "shop", Archive: archive})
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
