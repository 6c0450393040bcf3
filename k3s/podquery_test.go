package k3s

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/k3s/kubeapi/kubeapitest"
	"github.com/muster-edge/muster/k3s/upstream"
)

// startPods adds running pods, given as NAMESPACE/NAME, whose label app is their name. They share the test's network,
// except that one named "broken" cannot send. It returns the number of requests to the API server.
func startPods(t *testing.T, m *machine, policies string, pods ...string) *atomic.Int32 {
	linkNamespace(t, m, "self", "net:[1]")
	for i, pod := range pods {
		namespace, name, _ := strings.Cut(pod, "/")
		pid, network := fmt.Sprint(10+i), string(netprobe.Host)
		if name == "broken" {
			network = "net:[2]"
		}
		startPod(t, m, pid, network, podConf)
		m.write(upstream.ContainerdTaskDir+"/"+pid+"/config.json", fmt.Sprintf(
			`{"annotations": {"io.kubernetes.cri.sandbox-namespace": %q, "io.kubernetes.cri.sandbox-name": %q}}`, namespace, name))
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/apis/networking.k8s.io/v1/networkpolicies", serve(`{"items": [`+policies+`]}`))
	mux.HandleFunc("/api/v1/namespaces/{namespace}/pods/{name}", func(w http.ResponseWriter, r *http.Request) {
		serve(fmt.Sprintf(`{"metadata": {"labels": {"app": %q}}}`, r.PathValue("name")))(w, r)
	})
	var requests atomic.Int32
	api := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		mux.ServeHTTP(w, r)
	}))
	t.Cleanup(api.Close)
	m.write(upstream.ControllerKubeconfig, string(kubeapitest.Kubeconfig(t, api, testServerToken)))
	return &requests
}

func policyIn(namespace, matchLabels string) string {
	return fmt.Sprintf(`{"metadata": {"namespace": %q}, "spec": {"podSelector": {"matchLabels": {%s}}}}`, namespace, matchLabels)
}

func TestQueryFromPods_UsesPodsThatNoPolicySelects(t *testing.T) {
	systemtest.Needs(t, "root")
	answers := startDNSServer(t, 512)
	unread, err := net.ListenPacket("udp", "127.0.0.1:0")
	require.NoError(t, err)
	defer unread.Close()
	silent := netip.MustParseAddrPort(unread.LocalAddr().String())
	refuses := netip.MustParseAddrPort("127.0.0.77:53") // unused address
	ofDNS := policyIn("kube-system", `"k8s-app": "kube-dns"`)
	dropped, unknown := condition.PodTrafficDropped, condition.K3sStatusUnknown
	for name, c := range map[string]struct {
		pods, policies string
		server         netip.AddrPort
		answered       string // the pod that is to ask next time
		failure        condition.Code
	}{
		"no pod runs":                       {server: silent},
		"forwarding is dropped":             {pods: "shop/web", server: silent, failure: dropped},
		"forwarding is rejected":            {pods: "shop/web", server: refuses, failure: dropped},
		"kube-system comes first":           {pods: "shop/web kube-system/svclb", server: answers, answered: "svclb"},
		"a policy selects all pods":         {pods: "shop/db shop/web", policies: policyIn("shop", ""), server: silent},
		"a policy selects one pod":          {pods: "shop/db shop/web", policies: policyIn("shop", `"app": "db"`), server: answers, answered: "web"},
		"a policy is in another namespace":  {pods: "shop/web", policies: policyIn("bank", ""), server: answers, answered: "web"},
		"a policy of DNS refuses the pod":   {pods: "shop/web", policies: ofDNS, server: refuses},
		"one pod cannot send":               {pods: "shop/broken shop/web", server: answers, answered: "web"},
		"the only pod cannot send":          {pods: "shop/broken", server: answers},
		"unreadable policies and an answer": {pods: "shop/web", policies: "{", server: answers, answered: "web"},
		"unreadable policies and no answer": {pods: "shop/web", policies: "{", server: refuses, failure: unknown},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			startPods(t, m, c.policies, strings.Fields(c.pods)...)
			network := PodNetwork{root: m.root}
			isAnswered, failure := network.queryFromPods(t.Context(), c.server)
			require.Equal(t, c.failure, failure.Code)
			require.Equal(t, c.answered != "", isAnswered)
			if isAnswered {
				require.Equal(t, c.answered, readPods([]sandbox{network.lastGood})[0].name)
			}
		})
	}
}

func TestQueryFromPods_AsksAPIServerOnlyAfterAChange(t *testing.T) {
	systemtest.Needs(t, "root")
	server := startDNSServer(t, 512)
	for _, policies := range []string{"", policyIn("shop", "")} {
		m := newMachine(t)
		requests := startPods(t, m, policies, "shop/web")
		network := PodNetwork{root: m.root}
		for _, isFirst := range []bool{true, false} {
			isAnswered, failure := network.queryFromPods(t.Context(), server)
			require.Zero(t, failure)
			require.Equal(t, policies == "", isAnswered)
			require.Equal(t, isFirst, requests.Swap(0) > 0)
		}
	}
}
