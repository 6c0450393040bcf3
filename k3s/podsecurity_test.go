package k3s

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPodSecurity_ConfiguresKubeletsAndAPIServers(t *testing.T) {
	for _, spec := range []Spec{worker(), joiningServer(), with(joiningServer(), func(s *Spec) { s.ReplaceArgs = true })} {
		require.NotContains(t, spec.listFlags()["kubelet-arg"], "seccomp-default=true")
		before, err := spec.startConfig("v1")
		require.NoError(t, err)

		spec.PodSecurity = true
		root := t.TempDir()
		require.NoError(t, spec.writeAdmissionFile(root))
		require.Equal(t, spec.Role == Server, exists(root+admissionFile))
		require.Equal(t, spec.Role == Server, len(spec.listFlags()["kube-apiserver-arg"]) == 1)
		require.Contains(t, spec.listFlags()["kubelet-arg"], "seccomp-default=true")
		after, err := spec.startConfig("v1")
		require.NoError(t, err)
		require.NotEqual(t, before, after, "K3s restarts")

		spec.Args = []string{"--kubelet-arg=seccomp-default=false"}
		require.NotContains(t, spec.listFlags()["kubelet-arg"], "seccomp-default=true")
	}
}
