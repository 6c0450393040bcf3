package workloads

import (
	"cmp"
	"fmt"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/netprobe"
)

func TestCompareWithDeclared_FindsWhatTheClusterHasLost(t *testing.T) {
	const service = `"selector": {"app": "till"}, "ports": [{"port": 80, "targetPort": 80, "nodePort": 30080}]`
	autoscaler := func(metadata string) string {
		return `{"metadata": {` + metadata + `}, "spec": {"scaleTargetRef": {"kind": "Deployment", "name": "till"}}}`
	}
	for name, c := range map[string]struct {
		kind, declared, live, autoscaler string
		isReady                          bool
	}{
		"scaled to zero":           {"Deployment", ``, `"replicas": 0`, "", false},
		"scaled down":              {"Deployment", `"replicas": 2`, `"replicas": 1`, "", false},
		"scaled up":                {"Deployment", `"replicas": 2`, `"replicas": 3`, "", true},
		"declared as zero":         {"Deployment", `"replicas": 0`, `"replicas": 0`, "", true},
		"autoscaled":               {"Deployment", `"replicas": 2`, `"replicas": 1`, autoscaler(""), true},
		"the autoscaler is off":    {"Deployment", ``, `"replicas": 0`, autoscaler(""), false},
		"autoscaled to zero":       {"Deployment", ``, `"replicas": 0`, autoscaler(`"ownerReferences": [{"controller": true}]`), true},
		"parked by a selector":     {"DaemonSet", ``, `"template": {"spec": {"nodeSelector": {"no": "node"}}}`, "", false},
		"a Service with defaults":  {"Service", `"ports": [{"port": 80}]`, service, "", true},
		"another selector":         {"Service", `"selector": {"app": "db"}`, service, "", false},
		"another node port":        {"Service", `"ports": [{"port": 80, "nodePort": 30081}]`, service, "", false},
		"another target":           {"Service", `"ports": [{"port": 80, "targetPort": "http"}]`, service, "", false},
		"it is no longer external": {"Service", `"type": "NodePort"`, service, "", false},
	} {
		t.Run(name, func(t *testing.T) {
			objects := map[string]string{}
			if c.autoscaler != "" {
				objects["horizontalpodautoscalers/till"] = c.autoscaler
			}
			s, err := clientWith(t, objects).open()
			require.NoError(t, err)
			defer s.api.Close()
			declared, err := decodeLive(tillObject(c.kind, c.declared))
			require.NoError(t, err)
			live, err := decodeLive(tillObject(c.kind, c.live))
			require.NoError(t, err)
			var state Object
			require.NoError(t, s.compareWithDeclared(t.Context(), declared.whole, live, &state))
			require.Equal(t, c.isReady, state.NotReady == "", state.NotReady)
		})
	}
}

func tillObject(kind, spec string) []byte {
	version := cmp.Or(map[string]string{"Service": "v1", "Ingress": "networking.k8s.io/v1"}[kind], "apps/v1")
	return fmt.Appendf(nil, `{"apiVersion": %q, "kind": %q, "metadata": {"namespace": "shop", "name": "till"}, "spec": {%s}}`,
		version, kind, spec)
}

func TestPorts_ListsWhatAnObjectServes(t *testing.T) {
	const ports = `"ports": [{"port": 9100, "nodePort": 30100, "protocol": "TCP"}, {"port": 53, "protocol": "UDP"}]`
	backend := netprobe.Backend{Namespace: "shop", Service: "till", Port: "9100"}
	internal := netprobe.Port{Backend: backend, ClusterIP: netip.MustParseAddr("10.43.0.7"), Number: 9100}
	for _, c := range []struct {
		kind, spec string
		want       []netprobe.Port
	}{
		{"Service", `"clusterIP": "None", ` + ports, nil},
		{"Service", `"clusterIP": "10.43.0.7", "type": "NodePort", ` + ports, []netprobe.Port{{Number: 30100, IsNodePort: true, Backend: backend}, internal}},
		{"Service", `"clusterIP": "10.43.0.7", "type": "LoadBalancer", ` + ports, []netprobe.Port{{Number: 9100, Backend: backend}, internal}},
		{
			"Ingress", `"tls": [{"hosts": ["a"]}], "rules": [{"host": "a"}, {"http": {"paths": [{"path": "/b"}]}}]`,
			[]netprobe.Port{{Number: 80, Scheme: "http", Path: "/b"}, {Number: 443, Scheme: "https", Host: "a", VerifiesHost: true}},
		},
		{
			"DaemonSet", `"template": {"spec": {"containers": [{"ports": [{"name": "http-ui", "hostPort": 81, "protocol": "TCP"}]}]}}`,
			[]netprobe.Port{{Number: 81, Scheme: "http"}},
		},
	} {
		live, err := decodeLive(tillObject(c.kind, c.spec))
		require.NoError(t, err)
		for i := range c.want {
			c.want[i].Name = c.kind + " shop/till"
		}
		var state Object
		live.describePorts(&state)
		require.Equal(t, c.want, state.Ports)
	}
}

func TestObserveAddon_ReportsAFailedUpgradeWithoutAFailedJob(t *testing.T) {
	for latest, problems := range map[string]int{"failed": 1, "pending-upgrade": 1, "deployed": 0} {
		objects := map[string]string{}
		for i, status := range []string{"deployed", "failed", latest} {
			objects[fmt.Sprint("secrets/", i)] = fmt.Sprintf(
				`{"metadata": {"namespace": "kube-system", "labels": {"name": "traefik", "version": "%d", "status": %q}}}`, i+1, status)
		}
		s, err := clientWith(t, objects).open()
		require.NoError(t, err)
		found, err := s.observeAddon(t.Context(), "kube-system", "traefik", "")
		s.api.Close()
		require.NoError(t, err)
		require.Len(t, found, problems, latest)
	}
}
