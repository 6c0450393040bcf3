package ssh

import (
	"context"
	"os"
	"os/exec"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/internal/systemtest"
)

func TestMain(m *testing.M) { clitest.Main(m, NewCommand) }

func TestSSH_RejectsNodeNamesThatShellOrSSHWouldInterpret(t *testing.T) {
	for _, node := range []string{"", "a;reboot", "$(id)", "-oProxyCommand=id", "a b", "%h"} {
		r := clitest.Run(t, "", "--site=shop", "--node="+node, "ssh", "ls", "-l")
		require.Equal(t, api.ExitUsage, r.Code, node)
		require.Contains(t, r.Stderr, "select a node")
	}
}

func TestOnlyNode_NeverChoosesAmongSeveral(t *testing.T) {
	for want, nodes := range map[string][]api.Node{"a": {{Hostname: "a"}}, "": {{Hostname: "a"}, {Hostname: "b"}}} {
		dir := clitest.ServeHandlers(t, []api.Handler{
			api.Handle(api.GetNodes, func(context.Context, api.Empty) ([]api.Node, error) { return nodes, nil }),
		})
		require.Equal(t, want, onlyNode(t.Context(), api.NewClient(dir)))
	}
}

func TestSSH_ForwardsNothingAndEndsOptions(t *testing.T) {
	for _, rescue := range []bool{false, true} {
		flags := sshSession{rescue: rescue, options: []string{"ForwardAgent=yes"}}
		args := flags.sshArgs("/muster", "/hosts", "shop", "kiosk")
		require.Subset(t, args, []string{"ForwardAgent=no", "ClearAllForwardings=yes", "StrictHostKeyChecking=yes"})
		require.Less(t, slices.Index(args, "ForwardAgent=no"), slices.Index(args, "ForwardAgent=yes"), "the first one wins")
		require.Equal(t, []string{"--", "kiosk.shop"}, args[len(args)-2:], "the command cannot add options")
	}
}

func TestSSH_ForwardsPortsOnRequest(t *testing.T) {
	args := sshSession{options: []string{"ClearAllForwardings=no"}}.sshArgs("/muster", "/hosts", "shop", "kiosk")
	require.Contains(t, args, "ClearAllForwardings=no")
	require.Less(t, slices.Index(args, "ClearAllForwardings=no"), slices.Index(args, "ClearAllForwardings=yes"))
}

func TestSSH_RefusesToSendPassphraseToNode(t *testing.T) {
	systemtest.Needs(t, "ssh")
	check := func(patterns, passphrase string) error {
		args := sshSession{options: []string{"SendEnv=" + patterns}}.sshArgs("/muster", "/hosts", "shop", "kiosk")
		ssh := exec.CommandContext(t.Context(), "ssh", append([]string{"-F", os.DevNull}, args...)...)
		ssh.Env = []string{client.PassphraseEnv + "=", client.PassphraseEnv + "=" + passphrase}
		return checkSendEnv(t.Context(), ssh)
	}
	require.ErrorContains(t, check("*", "secret"), "`SendEnv *`")
	require.ErrorContains(t, check("LANG MUSTER_*", "secret"), "`SendEnv MUSTER_*`")
	require.NoError(t, check("LANG LC_*", "secret"))
	require.NoError(t, check("*", ""))
}
