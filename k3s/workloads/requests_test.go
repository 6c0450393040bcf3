package workloads

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestListRequests_ReturnsWhatIsDeclaredAndShouldAnswer(t *testing.T) {
	objects := map[string]string{}
	put := func(resource, name, probe, spec string) {
		if probe != "" {
			probe = fmt.Sprintf(`"muster/probe": %q`, probe)
		}
		objects[resource+"/"+name] = fmt.Sprintf(
			`{"metadata": {"namespace": "shop", "name": %q, "annotations": {%s}}, "spec": {%s}}`, name, probe, spec)
	}
	service := func(app string) string {
		return `"clusterIP": "10.43.0.7", "selector": {"app": "` + app + `"}, "ports": [{"port": 22, "protocol": "TCP"},
			{"name": "https", "port": 8443, "nodePort": 30443, "protocol": "TCP"}]`
	}
	const ingress = `"tls": [{"hosts": ["*.example"]}], "rules": [{"host": "a.example", "http": {"paths": [
		{"path": "/", "backend": {"service": {"name": "plain", "port": {"number": 8443}}}},
		{"path": "/idle", "backend": {"service": {"name": "idle", "port": {"number": 8443}}}}]}}]`
	put("deployments", "till", "", `"replicas": 1, "template": {"metadata": {"labels": {"app": "till"}}}`)
	put("deployments", "canary", "", `"replicas": 0, "template": {"metadata": {"labels": {"app": "till"}}}`)
	put("deployments", "idle", "", `"replicas": 0, "template": {"metadata": {"labels": {"app": "idle"}}}`)
	put("services", "plain", "", service("till"))
	put("services", "internal", "/a?b", service("till"))
	put("services", "published", "/a", service("till")+`, "type": "NodePort"`)
	put("services", "idle", "/a", service("idle"))
	put("services", "url", "http://a.example/", service("till"))
	put("services", "external", "/a", `"type": "ExternalName", "externalName": "localhost"`)
	put("ingresses", "till", "/a", ingress)
	put("ingresses", "idle", "/idle/a", ingress)

	requests, err := clientWith(t, objects).ListRequests(t.Context())
	require.NoError(t, err)
	got := map[string]string{}
	for _, r := range requests {
		got[r.Name] = fmt.Sprintf("%s://%s:%d%s", r.Scheme, r.Host, r.Number, r.Path)
		if r.Invalid != "" {
			got[r.Name] = "refused"
		}
	}
	require.Equal(t, map[string]string{
		"Service shop/internal":  "https://:8443/a?b",
		"Service shop/published": "https://:30443/a",
		"Service shop/url":       "refused",
		"Service shop/external":  "refused",
		"Ingress shop/till":      "https://a.example:443/a",
	}, got)
}
