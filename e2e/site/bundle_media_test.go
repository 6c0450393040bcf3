package site

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// mediaSources is the input of `muster bundle pack`: a chart, and plain manifests with their own namespace and CRD.
var mediaSources = map[string]string{
	"till/Chart.yaml": "{apiVersion: v2, name: till, version: 1.0.0}",
	"till/templates/till.yaml": `apiVersion: apps/v1
kind: Deployment
metadata: {name: till}
spec:
  selector: {matchLabels: {app: till}}
  template:
    metadata: {labels: {app: till}}
    spec: {containers: [{name: till, image: "till:9", args: [serve]}]}
`,
	"yaml/all.yaml": `apiVersion: v1
kind: Namespace
metadata: {name: rules, labels: {team: shop}}
---
apiVersion: example.com/v1
kind: Rule
metadata: {name: alert}
text: "{{ $labels.node }}"
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: rules.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Rule, plural: rules}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, properties: {text: {type: string}}}}
`,
	"bundle.yaml": `version: v9
system: ocifile:os.tar
charts:
  - {name: rules, namespace: rules, manifests: yaml}
  - {name: till, namespace: shop, chart: till}
images: [{name: "till:9", from: "ocifile:till.tar"}]
`,
}

// The disk is built from the output of `muster bundle pack`. The cloud-config names no bundle, and there is no registry.
func TestMediaBundle_StartsWithoutOperator(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for name, text := range mediaSources {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	rootfs := strings.TrimPrefix(buildImage(t, "os8", nil), "dir:")
	for _, args := range [][]string{
		{"../fixtures/pod-image", dir + "/till.tar"},
		{binaries.muster, "image", "pack", "--root", rootfs, "--out", dir + "/os.tar"},
		{binaries.muster, "bundle", "pack", dir + "/bundle.yaml", "--out", dir + "/shop.tar"},
	} {
		cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
		cmd.Env = append(os.Environ(), "HELM_BIN="+helmBinary(t))
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	config := newConfig(t)
	config.MinimumNodes = 1
	s := startSite(t, 1, config, withRealPods, withHelm(t), func(o *siteOptions) { o.Image = "ocifile:" + dir + "/shop.tar" })
	s.waitApplication("n1", "v9")
	for query, want := range map[string]string{
		"-n shop deployment/till -o jsonpath={.status.readyReplicas}": "1",
		"-n rules rule/alert -o jsonpath={.text}":                     "{{ $labels.node }}",
		"namespace/rules -o jsonpath={.metadata.labels.team}":         "shop",
	} {
		got, err := s.kubectlOn("n1", strings.Fields("get "+query)...)
		require.NoError(t, err)
		require.Equal(t, want, got, query)
	}
}
