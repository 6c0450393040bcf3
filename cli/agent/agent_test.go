package agent

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/p2p/identity"
)

func TestMain(m *testing.M) { clitest.Main(m, NewCommand) }

func TestAgentCommand_RefusesToRunWithoutPersistentData(t *testing.T) {
	token := clitest.NewToken(t) + "\n"
	file, run, state := clitest.WriteConfig(t, "#cloud-config\np2p: {network_token: "+token+"}\n"), t.TempDir(), t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(run, "no-persistent"), nil, 0o600))
	r := clitest.Run(t, "", "agent", "--config", file, "--run-dir", run, "--state-dir", state)
	require.Equal(t, api.ExitUsage, r.Code, "systemd does not start it again")
	require.Contains(t, r.Stderr, "COS_PERSISTENT")
	entries, err := os.ReadDir(state)
	require.NoError(t, err)
	require.Empty(t, entries)
}

func TestAgentCommand_FailsWithoutValidTokenOrConfig(t *testing.T) {
	dir := t.TempDir()
	state, run := filepath.Join(dir, "state"), filepath.Join(dir, "run")
	for name, text := range map[string]string{
		"no token":      "#cloud-config\nhostname: box\n",
		"a cut token":   "#cloud-config\np2p:\n  network_token: " + clitest.NewToken(t)[:40] + "\n",
		"a wrong value": "#cloud-config\np2p:\n  minimum_nodes: -1\n",
	} {
		t.Run(name, func(t *testing.T) {
			r := clitest.Run(t, "", "agent", "--config", clitest.WriteConfig(t, text), "--state-dir", state, "--run-dir", run)
			require.Equal(t, api.ExitUsage, r.Code)
			require.Contains(t, r.Stderr, "muster: ")
			require.NoDirExists(t, state)
			require.NoDirExists(t, run)
		})
	}
}

func TestCheckEncryption_RefusesOnlyNewNodeInPlaintext(t *testing.T) {
	cfg, state := &config.Config{}, t.TempDir()
	require.NoError(t, checkEncryption(cfg, state, false))
	cfg.Install.EncryptedPartitions = []string{"COS_PERSISTENT"}
	require.Error(t, checkEncryption(cfg, state, false))
	require.NoError(t, checkEncryption(cfg, state, true))
	require.NoError(t, os.WriteFile(filepath.Join(state, identity.File), nil, 0o600))
	require.NoError(t, checkEncryption(cfg, state, false))
}
