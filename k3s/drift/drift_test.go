package drift

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

func TestFind_ReportsWhatAPersonHasChanged(t *testing.T) {
	pod := func(container string) string {
		return `"spec": {"template": {"spec": {"containers": [{"name": "till", ` + container + `}]}}}`
	}
	const key = `"stringData": {"KEY": "good"}`
	for name, c := range map[string]struct{ kind, declared, live, manager, want string }{
		"the same key":         {"Secret", key, `"data": {"KEY": "Z29vZA==", "MORE": "YmFk"}`, "kubectl-edit", ""},
		"another key":          {"Secret", key, `"data": {"KEY": "YmFk"}`, "kubectl-patch", "key KEY was changed"},
		"a removed key":        {"Secret", key, `"data": {}`, "helm", "key KEY was removed"},
		"an operator's value":  {"Secret", key, `"data": {"KEY": "YmFk"}`, "cert-manager", ""},
		"a filled placeholder": {"ConfigMap", `"data": {"a": ""}`, `"data": {"a": "b"}`, "kubectl-edit", ""},
		"another setting":      {"ConfigMap", `"data": {"a": "1"}`, `"data": {"a": "2"}`, "kubectl-edit", "key a was changed"},
		"another image":        {"Deployment", pod(`"image": "a"`), pod(`"image": "b"`), "kubectl-set", "containers was changed"},
		"a webhook's image":    {"Deployment", pod(`"image": "a"`), pod(`"image": "b"`), "helm", ""},
		"a restarted workload": {
			"Deployment",
			pod(`"tty": false, "env": null, "securityContext": {"runAsUser": 1000650000}, "resources": {"limits": {"cpu": 0.5}}`),
			pod(`"imagePullPolicy": "Always", "securityContext": {"runAsUser": 1000650000}, "resources": {"limits": {"cpu": "500m"}}`),
			"kubectl-rollout", "",
		},
		"a checksum that resembles a number": {
			"Deployment", pod(`"args": ["1e999999999"]`), pod(`"args": ["1e-999999999"]`), "kubectl-edit", "containers was changed",
		},
	} {
		t.Run(name, func(t *testing.T) {
			version := "v1"
			if c.kind == "Deployment" {
				version = "apps/v1"
			}
			const format = `{"apiVersion": %q, "kind": %q, "metadata": {"name": "till", "managedFields": [{"manager": %q}]}, %s}`
			var declared, live unstructured.Unstructured
			require.NoError(t, json.Unmarshal(fmt.Appendf(nil, format, version, c.kind, "", c.declared), &declared.Object))
			require.NoError(t, live.UnmarshalJSON(fmt.Appendf(nil, format, version, c.kind, c.manager, c.live)))
			edit := Find(&declared, &live)
			require.Equal(t, c.want == "", edit == "", edit)
			require.Contains(t, edit, c.want)
		})
	}
}
