package member

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
)

func TestPolicyOf_TakesPodAndServiceRangesFromK3sArgs(t *testing.T) {
	const token = "p2p:\n  network_token: x\n"
	usual := PolicyOf(controllertest.LoadConfig(t, token))
	require.Equal(t, controllertest.Prefixes("10.42.0.0/16", "10.43.0.0/16"), append(controllertest.Prefixes(), usual.Pods, usual.Services))
	other := PolicyOf(controllertest.LoadConfig(t,
		token+"k3s:\n  args: [--service-cidr=10.45.0.0/16, '--cluster-cidr 10.46.0.0/16']\n"))
	require.Equal(t, controllertest.Prefixes("10.46.0.0/16", "10.45.0.0/16"), append(controllertest.Prefixes(), other.Pods, other.Services))
	require.False(t, PolicyOf(controllertest.LoadConfig(t, token+"k3s: {enabled: false}\n")).Kubernetes)
}
