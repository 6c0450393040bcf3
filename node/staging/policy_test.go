package staging

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config"
)

const cosignTestdata = "../../upgrade/image/testdata/cosign/"

func TestPolicy_ReadsCosignSettingsLikeKairos(t *testing.T) {
	pem, err := os.ReadFile(cosignTestdata + "ec.pub")
	require.NoError(t, err)
	file, err := filepath.Abs(cosignTestdata + "ec.pub")
	require.NoError(t, err)
	inline := "cosign-key: |\n  " + strings.ReplaceAll(strings.TrimSpace(string(pem)), "\n", "\n  ") + "\n"
	for name, c := range map[string]struct {
		text   string
		signed bool   // a signature is required
		want   string // the expected error, if any
	}{
		"nothing":              {"", false, ""},
		"a file":               {"cosign: true\ncosign-key: " + file + "\n", true, ""},
		"the key itself":       {"cosign: true\n" + inline, true, ""},
		"a key is enough":      {inline, true, ""},
		"switched off":         {"cosign: false\n" + inline, false, ""},
		"no such file":         {"cosign-key: /nowhere\n", false, "--key FILE to use another key"},
		"a service's":          {"cosign-key: k8s://ns/key\n", false, "a local file or an inline key"},
		"keyless":              {"cosign: true\n", false, "sets no cosign-key"},
		"half a policy":        {"cosign-key: 'certificate-identity: a@example.com'\n", false, "trusted-root are required"},
		"another kind of file": {"cosign-key: /etc/hosts\n", false, "cosign.pub"},
		"a wrong type":         {"cosign: [1]\n", false, "decode block cosign"},
	} {
		t.Run(name, func(t *testing.T) {
			p, err := parsePolicy("#cloud-config\nhostname: box\n" + c.text)
			if c.want != "" {
				require.ErrorContains(t, err, c.want)
				require.ErrorIs(t, err, ErrInvalid)
				return
			}
			require.NoError(t, err)
			require.Equal(t, c.signed, p.key != nil)
			if c.signed {
				require.Equal(t, strings.TrimSpace(string(pem)), strings.TrimSpace(string(p.key)))
			}
		})
	}
}

func parsePolicy(text string) (Policy, error) {
	cfg, _, err := config.Parse("c", []byte(text), nil)
	if err != nil {
		return Policy{}, err
	}
	return PolicyFromConfig(cfg, true)
}

func TestPolicy_ReadsLegacyURIAndRecoverySource(t *testing.T) {
	p, err := parsePolicy("#cloud-config\nupgrade:\n  allow-insecure-registries: true\n  system: {uri: 'dir:/a'}\n  recovery-system: {source: 'dir:/b'}\n")
	require.NoError(t, err)
	require.Equal(t, Policy{source: "dir:/a", recovery: "dir:/b", insecure: true}, p)
}

func TestLoadPolicy_PrefersSiteKeysToNodeFile(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "node.yaml"), []byte("#cloud-config\ncosign: false\n"), 0o600))
	s := Stager{SiteKeys: filepath.Join(dir, SiteKeysFile)}
	load := func() []byte {
		p, err := s.LoadPolicy(t.Context(), config.Sources{Dirs: []string{dir}}, true)
		require.NoError(t, err)
		return p.key
	}
	require.Nil(t, load())
	require.NoError(t, os.WriteFile(s.SiteKeys, []byte("the site's"), 0o600))
	require.Equal(t, "the site's", string(load()))
}
