package kubernetes

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/roles"
)

func TestK3sSpec_AddsVIPToCertificate(t *testing.T) {
	state := siteOfThree(testCAHash)
	spec := func(self roles.NodeID) k3s.Spec {
		s := specInput{
			self: self, state: state, config: controllertest.LoadConfig(t, "p2p:\n  network_token: x\n"), agentToken: "a", serverToken: "s",
			serverURL: liveServerURL, nodeIP: state.Addresses[self], vip: netip.MustParseAddr("192.168.1.100"),
		}
		spec, reason := s.spec()
		require.Empty(t, reason)
		require.NoError(t, spec.Validate())
		return spec
	}
	require.Equal(t, []string{"192.168.1.100"}, spec("ha1").TLSSANs)
	require.Contains(t, spec("ha1").NoProxy, "192.168.1.100/32")
	require.Equal(t, liveServerURL, spec("worker").ServerURL, "workers join a live master, not the address")
}
