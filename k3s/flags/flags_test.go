package flags

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The fake K3s is a separate module, and exits on a flag that K3s does not have.
func TestFlags_MatchFakeK3s(t *testing.T) {
	source, err := os.ReadFile("../../e2e/k3slab/flags/known.go")
	require.NoError(t, err)
	names := []string{"etcd-snapshot-restrictions", "write-kubeconfig-name"} // added after the fake's release
	for _, line := range regexp.MustCompile(`(?m)^   (-.*)$`).FindAllStringSubmatch(string(source), -1) {
		spellings, _, _ := strings.Cut(line[1], " [")
		for _, name := range regexp.MustCompile(`-[\w-]+`).FindAllString(spellings, -1) {
			name = strings.TrimLeft(name, "-")
			names = append(names, name)
			require.Equal(t, regexp.MustCompile(` (value|FILE)`).MatchString(spellings), takesValue(name), name)
		}
	}
	require.ElementsMatch(t, strings.Fields(strings.ReplaceAll(commonFlags+agentFlags+serverFlags, "=", "")), names)
}

func TestParse_ReadsFlagsLikeK3s(t *testing.T) {
	for line, want := range map[string][]Flag{
		"--disable traefik --debug":              {{"disable", "traefik"}, {"debug", "true"}},
		"--kubelet-arg --config=/x -v 2":         {{"kubelet-arg", "--config=/x"}, {"v", "2"}},
		"--debug false --node-label='a=b c'":     {{"debug", "false"}, {"node-label", "a=b c"}},
		"--unheard of --unknown --server=x":      {{"unheard", "of"}, {"unknown", ""}, {"server", "x"}},
		"--disable=traefik servicelb --rootless": {{"disable", "traefik"}, {"rootless", "true"}},
	} {
		words, err := SplitArgs([]string{line})
		require.NoError(t, err)
		parsedFlags, stray := Parse(words)
		require.Equal(t, want, parsedFlags, line)
		require.Equal(t, strings.Contains(line, "servicelb"), stray, line)
	}
}

func FuzzReadFile(f *testing.F) {
	f.Add([]byte("server: https://10.0.0.1:6443\ndisable+: [traefik]\n"))
	f.Add([]byte("a: &a [*a]"))
	f.Fuzz(func(t *testing.T, text []byte) {
		if parsedFlags, err := ParseFile(text); err != nil {
			require.Nil(t, parsedFlags)
		}
	})
}

func TestShared_IncludesTheEncryptionProvider(t *testing.T) {
	const name = "secrets-encryption-provider"
	require.Empty(t, Shared([]Flag{{name, "aescbc"}}, false), "K3s's default")
	require.Equal(t, map[string]string{name: "secretbox"}, Shared([]Flag{{name, "secretbox"}}, false))
}
