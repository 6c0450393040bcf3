package k3s

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/flags"
)

func TestPodSecurity_ConfiguresKubeletsAndAPIServers(t *testing.T) {
	for _, spec := range []Spec{worker(), joiningServer()} {
		require.NotContains(t, spec.listFlags()["kubelet-arg"], "seccomp-default=true")
		before, err := spec.startConfig("v1")
		require.NoError(t, err)

		spec.PodSecurity = true
		root := t.TempDir()
		require.NoError(t, spec.writeAdmissionFile(root))
		require.Equal(t, spec.Role == Server, exists(root+admissionFile))
		require.Equal(t, spec.Role == Server, len(spec.listFlags()["kube-apiserver-arg"]) > 0)
		require.Contains(t, spec.listFlags()["kubelet-arg"], "seccomp-default=true")
		after, err := spec.startConfig("v1")
		require.NoError(t, err)
		require.NotEqual(t, before, after, "K3s restarts")

		spec.Args = []string{"--kubelet-arg=seccomp-default=false"}
		require.NotContains(t, spec.listFlags()["kubelet-arg"], "seccomp-default=true")
	}
}

func TestPodSecurity_DeniesExternalIPsAndKeepsOtherPlugins(t *testing.T) {
	for arg, want := range map[string][]string{
		"v=1": {"NodeRestriction", "DenyServiceExternalIPs"},
		"enable-admission-plugins=AlwaysPullImages":                    {"AlwaysPullImages", "NodeRestriction", "DenyServiceExternalIPs"},
		"disable-admission-plugins=DenyServiceExternalIPs":             {"NodeRestriction"},
		"--disable-admission-plugins+=Priority,DenyServiceExternalIPs": {"NodeRestriction"},
		"disable-admission-plugins=NodeRestriction":                    {"DenyServiceExternalIPs"},
	} {
		spec := with(joiningServer(), func(s *Spec) { s.PodSecurity = true })
		spec.Args = []string{"--kube-apiserver-arg=" + arg}
		argv, err := spec.argv()
		require.NoError(t, err)
		var enabled []string
		for _, value := range flags.Values(parseArgs(argv), "kube-apiserver-arg") {
			if plugin, ok := strings.CutPrefix(value, "enable-admission-plugins="); ok {
				enabled = append(enabled, plugin)
			}
		}
		require.Equal(t, want, enabled, arg)

		inFile := spec
		inFile.Args = nil
		inFile.fileFlags = parseArgs(spec.Args)
		require.Equal(t, spec.listFlags(), inFile.listFlags(), arg)
	}
}
