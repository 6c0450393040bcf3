package site

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Validation and the agent report a mistake identically: with its position, in at most four lines, with exit code 2 and
// without writing anything.
func TestCLI_RejectsInvalidConfigWithPosition(t *testing.T) {
	t.Parallel()
	token := newConfig(t).Token
	for name, c := range map[string]struct {
		file string
		want []string
	}{
		"empty":        {"", []string{"empty", "#cloud-config"}},
		"header alone": {"#cloud-config\n", []string{"only a header"}},
		"no header":    {"p2p:\n  network_token: TOKEN\n", []string{":1:1:", "#cloud-config"}},
		"not YAML":     {"#cloud-config\np2p: [\n", []string{":2: not valid YAML"}},
		"a list":       {"#cloud-config\n- p2p\n", []string{":2:1:", "list"}},
		"binary":       {"\x7fELF\x02\x01\x01\x00", []string{"config.yaml"}},
		"unknown key":  {"#cloud-config\np2p:\n  network_tokn: TOKEN\n", []string{":3:3:", "network_token"}},
		"wrong type": {
			"#cloud-config\np2p:\n  network_token: TOKEN\n  minimum_nodes: many\n", []string{":4:18:", "minimum_nodes"},
		},
		"impossible value": {
			"#cloud-config\np2p:\n  network_token: TOKEN\n  minimum_nodes: -1\n", []string{":4:18:", "minimum_nodes"},
		},
		"even masters": {
			"#cloud-config\np2p:\n  network_token: TOKEN\n  auto: {ha: {enable: true, master_nodes: 3}}\n",
			[]string{":4:", "master_nodes"},
		},
		"two masters without a witness": {
			"#cloud-config\np2p:\n  network_token: TOKEN\n  masters: 2\n", []string{":4:", "p2p.witness", "1 or 3"},
		},
		"unknown role": {
			"#cloud-config\np2p:\n  network_token: TOKEN\n  role: boss\n", []string{":4:9:", "role"},
		},
		"reserved flag": {
			"#cloud-config\np2p:\n  network_token: TOKEN\nk3s:\n  args: [--cluster-init]\n",
			[]string{":5:", "cluster-init"},
		},
		"url without sum": {
			"#cloud-config\np2p:\n  network_token: TOKEN\nk3s:\n  url: http://h/k3s\n", []string{":5:", "sha256"},
		},
		"VPN used, not made": {
			"#cloud-config\np2p:\n  network_token: TOKEN\n  vpn: {create: false, use: true}\n", []string{":4:", "vpn"},
		},
		"key twice": {
			"#cloud-config\np2p:\n  network_token: TOKEN\n  dns: true\n  dns: false\n", []string{":5:", "dns"},
		},
		"seven mistakes": {
			"#cloud-config\np2p: {a: 1, b: 2, c: 3, d: 4, e: 5, f: 6, g: 7}\n", []string{":2:7:", "more"},
		},
		"token cut short": {
			"#cloud-config\np2p:\n  network_token: " + token[:40] + "\n", []string{":3:18:", "network_token"},
		},
		"token with a slip": {
			"#cloud-config\np2p:\n  network_token: " + withTypo(token) + "\n", []string{":3:18:", "checksum"},
		},
		"token of another age": {
			"#cloud-config\np2p:\n  network_token: muster9-abcdef\n", []string{":3:18:", "network_token"},
		},
		"EdgeVPN token, cut": {
			"#cloud-config\np2p:\n  network_token: " + edgeVPNToken()[:120] + "\n", []string{":3:18:", "EdgeVPN"},
		},
		"token is a word": {"#cloud-config\np2p:\n  network_token: secret\n", []string{":3:18:", "network_token"}},
		"token is empty":  {"#cloud-config\np2p:\n  network_token: \"\"\n", []string{":3:18:", "network_token"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			file := filepath.Join(dir, "config.yaml")
			require.NoError(t, os.WriteFile(file, []byte(strings.ReplaceAll(c.file, "TOKEN", token)), 0o600))
			secrets := map[string]string{"network token": token}

			stderr := requireUsageError(t, dir, "", "config", "validate", file)
			for _, want := range c.want {
				require.Contains(t, stderr, want)
			}
			requireNoLeak(t, secrets, "the refusal", stderr)
			agent := requireUsageError(t, dir, "", "agent", "--config", file, "--state-dir", filepath.Join(dir, "state"),
				"--run-dir", filepath.Join(dir, "run"))
			require.Equal(t, stderr, agent, "agent and validate say the same")
		})
	}
}

func TestCLI_RejectsInvalidTokenWithCause(t *testing.T) {
	t.Parallel()
	token := newConfig(t).Token
	for name, c := range map[string]struct{ token, want string }{
		"nothing":      {"", "empty"},
		"a word":       {"secret", "prefix"},
		"cut short":    {token[:len(token)-5], "network token"},
		"one slip":     {withTypo(token), "checksum"},
		"too long":     {strings.Repeat(token, 200), "network token"},
		"EdgeVPN, cut": {edgeVPNToken()[:120], "EdgeVPN"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			stderr := requireUsageError(t, t.TempDir(), c.token+"\n", "token", "check")
			require.Contains(t, stderr, c.want)
			requireNoLeak(t, map[string]string{"network token": token}, "the refusal", stderr)
		})
	}
}

func TestCLI_RejectsInvalidUsage(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{
		{"agnet"},
		{"nodes", "-o", "xml"},
		{"nodes", "extra"},
		{"status", "--no-such-flag"},
		{"site", "dns", "set", "foo.bar"},
		{"site", "dns", "sett"},
		{"config", "validate"},
		{"config", "validate", "/no/such/file"},
		{"site", "ledger", "a", "b"},
		{"agent", "--port", "many"},
		{"token", "generate", "--bootstrap", "nowhere"},
		{"lab", "up", "--nodes", "-1"},
		{"lab", "up", "--nodes", "1", "--config", "/no/such/file"},
		{"lab", "up", "--until", "perfect"},
	} {
		t.Run(strings.Join(args, " "), func(t *testing.T) {
			t.Parallel()
			requireUsageError(t, t.TempDir(), "", args...)
		})
	}
}

// requireUsageError runs muster on the host. It must exit with code 2, print one to four lines, and leave dir, its
// working and home directory, unchanged.
func requireUsageError(t *testing.T, dir, stdin string, args ...string) string {
	t.Helper()
	before := readTree(t, dir)
	ctx, cancel := context.WithTimeout(t.Context(), shortTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, binaries.muster, args...)
	cmd.Dir = dir
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + dir}
	cmd.Stdin = strings.NewReader(stdin)
	var out, errOut bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errOut
	cmd.WaitDelay = time.Second
	err := cmd.Run()
	var exit *exec.ExitError
	require.True(t, errors.As(err, &exit), "muster %q: %v, want exit code 2", args, err)
	require.Equal(t, 2, exit.ExitCode(), "exit code of muster %q: %s", args, errOut.String())
	require.Empty(t, out.String(), "mistakes belong on standard error")
	lines := strings.Count(errOut.String(), "\n")
	require.GreaterOrEqual(t, lines, 1)
	require.LessOrEqual(t, lines, 4, "%s", errOut.String())
	require.Equal(t, before, readTree(t, dir), "muster %q wrote something", args)
	return errOut.String()
}

// readTree returns the contents of all files under dir, by path.
func readTree(t *testing.T, dir string) map[string]string {
	t.Helper()
	files := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			files[path] = "directory"
			return err
		}
		raw, err := os.ReadFile(path)
		files[path] = string(raw)
		return err
	})
	require.NoError(t, err)
	return files
}

// withTypo returns token with its middle character changed.
func withTypo(token string) string {
	i := len(token) / 2
	other := byte('a')
	if token[i] == other {
		other = 'b'
	}
	return token[:i] + string(other) + token[i+1:]
}
