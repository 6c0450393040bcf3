package checks

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

func TestDistrustStalePods_MarksThePodsOfARebootedNode(t *testing.T) {
	lan := controllertest.NewLANSite(t)
	lan.Put(roles.PrefixName+string(lan.Join("n1", roles.Master)), roles.Name{Name: "n1"})
	lan.Publish("n1", site.Facts{Hostname: "n1", Kubernetes: site.KubernetesFacts{StalePods: true}})
	pods := []workloads.Pod{{Node: "n1"}, {Node: "n2"}}
	require.NotEmpty(t, DistrustStalePods(lan.SnapshotOf("n1"), pods))
	require.NotEmpty(t, pods[0].NotReady)
	require.Empty(t, DistrustStalePods(lan.SnapshotOf("n1"), pods[1:]))
	require.Empty(t, pods[1].NotReady)
}
