package k3s

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/upstream"
)

// On K3s's command line a list replaces that of the configuration file.
func TestSpecArgv_KeepsSiteSANsWithUserSANs(t *testing.T) {
	s := initMaster()
	s.TLSSANs = []string{"192.168.1.100"}
	args, err := s.argv()
	require.NoError(t, err)
	require.NotContains(t, args, "--tls-san=192.168.1.100", "the file has it")

	s.Args = append(s.Args, "--tls-san api.example.com")
	args, err = s.argv()
	require.NoError(t, err)
	require.Contains(t, args, "api.example.com")
	require.Contains(t, args, "--tls-san=192.168.1.100")
}

func TestSpecArgv_KeepsKubeletArgWithUserArgs(t *testing.T) {
	s := initMaster()
	s.Args = append(s.Args, "--kubelet-arg=max-pods=200")
	args, err := s.argv()
	require.NoError(t, err)
	require.Contains(t, args, "--kubelet-arg="+authzCacheTTLArg)
}

// A drop-in without "+" that sorts after Muster's replaces the list.
func TestDriver_KeepsSiteSANsWithUserDropIn(t *testing.T) {
	m := newMachine(t)
	m.write(upstream.ConfigDir+"/90-mine.YML", "tls-san: [api.example.com]\nkubelet-arg: [max-pods=200]\n")
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), with(joiningServer(), func(s *Spec) { s.TLSSANs = []string{"192.168.1.100"} })))
	require.Subset(t, m.waitStarts(1).Args, []string{"--tls-san=192.168.1.100", "--kubelet-arg=" + authzCacheTTLArg})
	require.NoError(t, d.Stop(t.Context()))
}

func TestSpecListFlags_YieldToUserKubeletArg(t *testing.T) {
	s := with(worker(), func(s *Spec) { s.Args = []string{"--kubelet-arg=authorization-webhook-cache-authorized-ttl=1s"} })
	require.Empty(t, s.listFlags())
}
