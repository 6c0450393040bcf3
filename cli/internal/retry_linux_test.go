package internal

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
)

func TestRetryCommand_FailsOutsideRecovery(t *testing.T) {
	require.Equal(t, api.ExitFailed, clitest.Run(t, "", "internal", "retry").Code)
}

func TestLoggedInUser_FindsActiveUserSessions(t *testing.T) {
	dir := t.TempDir()
	session := func(name, text string) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	require.Empty(t, loggedInUser(filepath.Join(dir, "none")))
	require.NoError(t, unix.Mkfifo(filepath.Join(dir, "1.ref"), 0o600))
	session("1", "# This is private data. Do not parse.\nUID=0\nUSER=root\nSTATE=active\nCLASS=manager\n")
	session("2", "UID=0\nUSER=eve\nSTATE=closing\nCLASS=user\n")
	require.Empty(t, loggedInUser(dir))
	session("3", "UID=0\nUSER=root\nSTATE=active\nREMOTE=1\nCLASS=user-early\n")
	require.Equal(t, "root", loggedInUser(dir))
}
