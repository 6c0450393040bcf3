package ssh

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
)

func TestRemoteRepair_PassesFlagsThroughShellUnchanged(t *testing.T) {
	c := &cobra.Command{} // with the flags of `muster os reset`
	cmdutil.AddConfirmFlags(c)
	cmdutil.AddLoseVolumesFlag(c, new([]string))
	cmdutil.AddTargetFlags(c)
	require.NoError(t, c.ParseFlags([]string{"--site=shop", "--node=box", "-y", "--lose-volumes=a", "--lose-volumes=b'; $(id)"}))
	bin := t.TempDir()
	for name, script := range map[string]string{"muster": `printf '%s\n' "$@"`, "id": "echo 1000", "sudo": `exec "$@"`} {
		require.NoError(t, os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\n"+script), 0o755))
	}
	shell := exec.CommandContext(t.Context(), "/bin/sh", "-c", rootCommandLine(givenFlags(c)))
	shell.Env = []string{"PATH=" + bin}
	out, err := shell.Output()
	require.NoError(t, err)
	require.Equal(t, "--lose-volumes=a,b'; $(id)\n--yes=true\n", string(out))
}

func TestRemoteRepair_SanitizesOutput(t *testing.T) {
	bin := t.TempDir()
	const hostile = `printf 'a\033]52;c;eA==\007\rb\r\n'`
	require.NoError(t, os.WriteFile(filepath.Join(bin, "ssh"), []byte("#!/bin/sh\n"+hostile+"\n"+hostile+" >&2"), 0o755))
	t.Setenv("PATH", bin)
	for tty, want := range map[bool]string{false: "a]52;c;eA==b\n", true: "a]52;c;eA==b\r\n"} {
		var stdout, stderr strings.Builder
		c := &cobra.Command{}
		c.SetContext(t.Context())
		c.SetOut(&stdout)
		c.SetErr(&stderr)
		require.NoError(t, sshSession{isSanitized: true, tty: tty}.runSSH(c, client.Config{Dir: t.TempDir()}, nil, nil))
		require.Equal(t, want, stdout.String())
		require.Equal(t, want, stderr.String())
	}
}
