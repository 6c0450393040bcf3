package client

import (
	"bufio"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/creack/pty"
	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"
	"golang.org/x/term"
)

// lockedConfig returns a Config whose key has the passphrase "open sesame", and that key's ID.
func lockedConfig(t *testing.T) (Config, string) {
	t.Setenv(PassphraseEnv, "")
	t.Setenv(AskpassEnv, "")
	cfg := Config{Dir: t.TempDir()}
	key, err := cfg.Key()
	require.NoError(t, err)
	block, err := ssh.MarshalPrivateKeyWithPassphrase(key.Ed25519(), "", []byte("open sesame"))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(cfg.KeyPath(), pem.EncodeToMemory(block), 0o600))
	return cfg, key.ID().String()
}

func TestKey_TakesPassphraseFromEnvironmentOrProgram(t *testing.T) {
	cfg, id := lockedConfig(t)
	t.Setenv(AskpassEnv, cfg.Dir+"/once")
	require.NoError(t, os.WriteFile(cfg.Dir+"/once", []byte("#!/bin/sh\nrm \"$0\"; echo open sesame"), 0o700))
	key, err := cfg.Key()
	require.NoError(t, err)
	require.Equal(t, id, key.ID().String())
	env, err := cfg.UnlockedEnv()
	require.NoError(t, err)
	require.Contains(t, env, PassphraseEnv+"=open sesame")

	cfg, _ = lockedConfig(t)
	t.Setenv(PassphraseEnv, "open barley")
	_, err = cfg.Key()
	require.ErrorContains(t, err, "passphrase is wrong")
	require.NotContains(t, err.Error(), "barley")
}

func TestKey_NeverReplacesDamagedFile(t *testing.T) {
	cfg := Config{Dir: t.TempDir()}
	require.NoError(t, os.WriteFile(cfg.KeyPath(), nil, 0o600))
	_, err := cfg.Key()
	require.ErrorContains(t, err, cfg.KeyPath())
}

// As under kubectl and ssh, the child has a terminal, but not as its standard input or output.
func TestKey_PromptsOnlyOnTerminal(t *testing.T) {
	const dirEnv = "TEST_KEY_DIR"
	if dir := os.Getenv(dirEnv); dir != "" {
		fmt.Println(Config{Dir: dir}.Key())
		return
	}
	cfg, id := lockedConfig(t)
	t.Setenv(dirEnv, cfg.Dir)
	child := func() *exec.Cmd { return exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$") }
	out, err := child().Output()
	require.NoError(t, err)
	require.Contains(t, string(out), "there is no terminal")

	for typed, want := range map[string]string{"open sesame\r": id, "open\x03": "read your key"} {
		terminal, device, err := pty.Open()
		require.NoError(t, err)
		before, err := term.GetState(int(terminal.Fd()))
		require.NoError(t, err)
		var stdout strings.Builder
		cmd := child()
		cmd.Stdout, cmd.Stderr = &stdout, device
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true, Ctty: 2}
		require.NoError(t, errors.Join(cmd.Start(), device.Close()))
		screen := bufio.NewReader(terminal)
		_, err = screen.ReadString(':')
		require.NoError(t, err)
		_, err = terminal.WriteString(typed)
		require.NoError(t, errors.Join(err, cmd.Wait()))
		require.Contains(t, stdout.String(), want)
		echoed, _ := io.ReadAll(screen) // it ends with EIO
		require.NotContains(t, string(echoed), "open")
		after, err := term.GetState(int(terminal.Fd()))
		require.NoError(t, errors.Join(err, terminal.Close()))
		require.Equal(t, before, after)
	}
}

func TestKey_IsCreatedOnlyOnce(t *testing.T) {
	cfg := Config{Dir: t.TempDir()}
	winner, err := cfg.createKey()
	require.NoError(t, err)
	loser, err := cfg.createKey()
	require.NoError(t, err)
	require.Equal(t, winner, loser)
	require.NoError(t, errors.Join(os.Remove(cfg.KeyPath()), os.Remove(cfg.Dir)), "no copy is left")
}
