package k3s

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/k3s/upstream"
)

func TestSpecValidate_RejectsReservedFlags(t *testing.T) {
	for name := range flags.Reserved {
		for _, args := range [][]string{
			{flags.WithDashes(name) + "=" + testServerToken},
			{flags.WithDashes(name), testServerToken},
			{flags.WithDashes(name) + " " + testServerToken},
			{"--disable traefik " + flags.WithDashes(name)},
			{"-" + name},
			{`"` + flags.WithDashes(name) + `" x`},
		} {
			err := with(worker(), func(s *Spec) { s.Args = args }).Validate()
			require.ErrorIs(t, err, ErrReserved, "%q", args)
			require.ErrorContains(t, err, flags.WithDashes(name))
			requireNoSecrets(t, err.Error())
		}
	}
}

func TestSpecValidate_RejectsReservedVariables(t *testing.T) {
	for name := range flags.ReservedEnv {
		err := with(worker(), func(s *Spec) { s.Env = map[string]string{name: testServerToken} }).Validate()
		require.ErrorIs(t, err, ErrReserved, name)
		requireNoSecrets(t, err.Error())
	}
}

func TestSpecArgv_SplitsArgumentsLikeKairos(t *testing.T) {
	spec := with(worker(), func(s *Spec) {
		s.Args = []string{
			"--disable=traefik", "--disable servicelb", `--node-label "a=b c"`, "--node-label", "token=x",
			"--kubelet-arg='v=2'", "", " ", "--etcd-expose-metrics true", "--debug", "false", "--selinux",
		}
	})
	require.NoError(t, spec.Validate(), "a value may be called like a flag")
	args, err := spec.argv()
	require.NoError(t, err)
	require.Equal(t, []string{
		"--disable=traefik", "--disable", "servicelb", "--node-label", "a=b c", "--node-label", "token=x",
		"--kubelet-arg=v=2", "--etcd-expose-metrics=true", "--debug=false", "--selinux",
		"--kubelet-arg=" + authzCacheTTLArg, // repeated, because the user's flag could replace it
	}, args)
}

func TestSplit_RoundTripsQuotedWords(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		words := rapid.SliceOf(rapid.StringMatching(`[^'\n\r\x00]*`)).Draw(t, "words")
		var quoted []string
		for _, w := range words {
			quoted = append(quoted, "'"+w+"'")
		}
		got, err := flags.Split(strings.Join(quoted, " "))
		require.NoError(t, err)
		require.ElementsMatch(t, words, got)
	})
}

func FuzzSplitWords(f *testing.F) {
	f.Add(`--disable traefik "a b" 'c'`)
	f.Fuzz(func(t *testing.T, line string) {
		words, err := flags.Split(line)
		if err != nil {
			require.Nil(t, words)
			return
		}
		for _, w := range words {
			require.NotContains(t, w, "\n")
		}
	})
}

func TestCheckUserConfig_RejectsReservedFlags(t *testing.T) {
	for name, c := range map[string]struct{ path, text, says string }{
		"main file": {upstream.ConfigFile, "server: https://other:6443\n", "server in " + upstream.ConfigFile},
		"later file": {
			upstream.ConfigDir + "/90-x.yaml", "disable: [traefik]\ntoken: " + testServerToken + "\n",
			"token in " + upstream.ConfigDir + "/90-x.yaml",
		},
		"short name": {upstream.ConfigDir + "/10-x.yml", "t: x\n", "t in"},
		"appending":  {upstream.ConfigDir + "/90-x.yaml", "node-ip+: 10.0.0.1\n", "node-ip in"},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			m.write(c.path, c.text)
			err := checkUserConfig(m.root)
			require.ErrorContains(t, err, c.says)
			requireNoSecrets(t, err.Error())

			require.EqualError(t, m.driver().Apply(t.Context(), initMaster()), err.Error())
			require.Empty(t, m.starts())
			require.NoFileExists(t, m.path(configFile))
		})
	}
}

func TestCheckUserConfig_AllowsOtherFlags(t *testing.T) {
	root := t.TempDir()
	require.NoError(t, checkUserConfig(root), "none at all")
	require.NoError(t, os.MkdirAll(root+upstream.ConfigDir, 0o755))
	for path, text := range map[string]string{
		upstream.ConfigFile: "disable: [traefik]\nwrite-kubeconfig-mode: '0644'\n", configFile: "server: ours\n",
		upstream.ConfigDir + "/90-x.yaml": "node-label+: [a=b]\n", upstream.ConfigDir + "/notes.txt": "server: no\n",
		upstream.ConfigDir + "/empty.yaml": "",
	} {
		require.NoError(t, os.WriteFile(filepath.Join(root, path), []byte(text), 0o600))
	}
	require.NoError(t, checkUserConfig(root))
}
