package flags

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/upstream"
)

func TestSourcesMerge_FollowsK3sAndNamesConflicts(t *testing.T) {
	const first, second = upstream.ConfigDir + "/10-a.yaml", upstream.ConfigDir + "/20-b.yaml"
	all, conflicts, err := Sources{
		Env: map[string]string{"K3S_DEBUG": "true", "K3S_RESOLV_CONF": "/env", "OTHER": "x"},
		Files: map[string][]byte{
			upstream.ConfigFile: []byte("node-label: [a=1]\ntls-san: lost\nresolv-conf: /file\nv: 1\ndisable: [x]"),
			first:               []byte("node-label+: b=2\nnode-label+: c=3\nselinux: true\ndisable: [x, y]"),
			second:              []byte("tls-san: [kept]"),
		},
		Args: []string{"--node-label d=4", "--v=2", "--selinux"},
	}.Merge()
	require.NoError(t, err)
	require.Equal(t, []Flag{
		{"debug", "true"},
		{"disable", "x"},
		{"disable", "y"},
		{"node-label", "a=1"},
		{"node-label", "b=2"},
		{"node-label", "c=3"},
		{"node-label", "d=4"},
		{"resolv-conf", "/file"},
		{"selinux", "true"},
		{"tls-san", "kept"},
		{"v", "2"},
	}, all)
	require.Equal(t, []Conflict{
		{"resolv-conf", sourceEnv, upstream.ConfigFile},
		{"tls-san", upstream.ConfigFile, second},
		{"v", upstream.ConfigFile, sourceArgs},
	}, conflicts)
}

func TestSourcesMerge_ReportsInvalidFileWithoutItsContent(t *testing.T) {
	_, _, err := Sources{Files: map[string][]byte{upstream.ConfigFile: []byte("hunter2")}}.Merge()
	require.ErrorContains(t, err, upstream.ConfigFile)
	require.NotContains(t, err.Error(), "hunter2")
}

func TestManagedMetadata_OmitsWhatKubernetesReserves(t *testing.T) {
	args := []string{
		"--node-label a=1", "--node-label=a=2", "-node-label", "topology.kubernetes.io/zone=z",
		"--node-taint=t=1:NoSchedule", "--node-taint t=2:NoSchedule", "--node-taint=t:NoExecute",
	}
	others := []string{
		"--debug", "--node-label", "node-restriction.kubernetes.io/pool=a", "--node-label=kubernetes.io/hostname=x",
		"--node-taint=node.kubernetes.io/out-of-service:NoExecute", "--node-taint=t:Never",
		"--kubelet-arg=node-labels=k=v", "--kubelet-arg=register-with-taints=k:NoSchedule",
	}
	args = append(args, others...)
	all, _, err := Sources{Args: args}.Merge()
	require.NoError(t, err)
	require.Equal(t, map[string]string{"a": "2", "k": "v", "topology.kubernetes.io/zone": "z"}, ManagedLabels(all))
	require.Equal(t, "k:NoSchedule,t:NoExecute,t=2:NoSchedule", FormatTaints(ManagedTaints(all)))
	require.Equal(t, others, StartupArgs(args))
}

func FuzzParseTaints(f *testing.F) {
	f.Add("a=b:NoSchedule,c:NoExecute,c=:NoExecute")
	f.Fuzz(func(t *testing.T, list string) {
		taints := ParseTaints(list)
		require.Equal(t, taints, ParseTaints(FormatTaints(taints)))
	})
}
