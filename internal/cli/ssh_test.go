package cli

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/cli/clitest"
)

func TestSSH_RejectsNodeNamesThatShellOrSSHWouldInterpret(t *testing.T) {
	for _, node := range []string{"", "a;reboot", "$(id)", "-oProxyCommand=id", "a b", "%h"} {
		r := clitest.Run(t, "", "--site=shop", "--node="+node, "ssh", "ls", "-l")
		require.Equal(t, api.ExitUsage, r.Code, node)
		require.Contains(t, r.Stderr, "select a node")
	}
}
