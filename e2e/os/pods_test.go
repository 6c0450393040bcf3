package os_test

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// requirePodsReachEachOther sends 10 MB from the worker's pod to the master's, over both the direct and the relayed
// path.
func requirePodsReachEachOther(t *testing.T, master, worker *machine) {
	manifest, err := os.ReadFile("../site/pods.yaml") // as in the lab
	require.NoError(t, err)
	master.sh("k3s kubectl apply -f - <<'E'\n" + string(manifest) + "E")
	pod := func(m *machine) (name, address string) {
		const pods = "k3s kubectl get pods --selector app=echo --output "
		node := "--field-selector spec.nodeName=" + strings.TrimSpace(m.sh("hostname"))
		m.eventually(5*time.Minute, "its pod to be ready", func() bool {
			out, err := master.try(pods + `'jsonpath={.items[0].status.conditions[?(@.type=="Ready")].status}' ` + node)
			return err == nil && out == "True"
		})
		name, address, _ = strings.Cut(
			master.sh(pods+"'jsonpath={.items[0].metadata.name} {.items[0].status.podIP}' "+node), " ")
		return name, address
	}
	client, _ := pod(master)
	_, to := pod(worker)
	inPod := "k3s kubectl exec " + client + " -- /pod get " // the host has no HTTP client
	isReachable := func() bool {
		out, err := master.try(inPod + "'http://localhost:8080/reach?name=echo'")
		return err == nil && len(strings.Fields(out)) == 2
	}
	path := func() string {
		var nodes []struct{ Path string }
		if master.tryJSON("nodes", &nodes) {
			for _, n := range nodes {
				if n.Path != "self" {
					return n.Path
				}
			}
		}
		return ""
	}
	transfer := func(what string) {
		master.eventually(3*time.Minute, "the master's pod to reach both by their name, "+what, isReachable)
		t.Logf("%s: %s", what, master.sh(inPod+"'http://"+to+":8080/?bytes=10000000'"))
	}
	wait := func(want string) {
		master.eventually(3*time.Minute, "the path to be "+want, func() bool { return path() == want })
		transfer(want)
	}
	wait("direct")
	const drop = " INPUT -i e+ -p udp --dport 51820 -j DROP"
	master.sh("iptables -I" + drop)
	wait("relay")
	master.sh("iptables -D" + drop)
	wait("direct")
}
