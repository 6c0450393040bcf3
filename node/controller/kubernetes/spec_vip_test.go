package kubernetes

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/roles"
)

func TestTheAPIServersCertificateNamesTheSharedAddress(t *testing.T) {
	state := siteOfThree(ca)
	spec := func(self roles.NodeID) k3s.Spec {
		s := situation{
			self: self, state: state, config: controllertest.Config(t, "p2p:\n  network_token: x\n"), agentToken: "a", serverToken: "s",
			live: live, nodeIP: state.Addresses[self], shared: netip.MustParseAddr("192.168.1.100"),
		}
		spec, why := s.spec()
		require.Empty(t, why)
		require.NoError(t, spec.Validate())
		return spec
	}
	require.Equal(t, []string{"192.168.1.100"}, spec("ha1").TLSSANs)
	require.Contains(t, spec("ha1").NoProxy, "192.168.1.100/32")
	require.Equal(t, live, spec("worker").Join, "workers join a live master, not the address")
}
