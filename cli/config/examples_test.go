package config

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/base64"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/config"
)

const (
	examplesDir      = "../../docs/examples"
	tokenPlaceholder = "REPLACE_WITH_TOKEN"
	adminKey         = "12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA"
)

func TestConfigValidate_AcceptsDocumentedExamples(t *testing.T) {
	files, err := filepath.Glob(filepath.Join(examplesDir, "*.yaml"))
	require.NoError(t, err)
	require.NotEmpty(t, files)
	index, err := os.ReadFile(filepath.Join(examplesDir, "README.md"))
	require.NoError(t, err)
	keys := exampleKeys(t)

	for _, file := range files {
		name := filepath.Base(file)
		t.Run(name, func(t *testing.T) {
			// The documentation site replaces such a line with the file's content.
			require.Contains(t, string(index), "\n["+name+"]("+name+")\n")

			raw, err := os.ReadFile(file)
			require.NoError(t, err)
			text := keys.Replace(string(raw))
			r := clitest.Run(t, text, "config", "validate", "-")
			require.Equal(t, api.ExitUsage, r.Code, "the token's placeholder must be invalid")

			text = strings.ReplaceAll(text, tokenPlaceholder, clitest.NewToken(t))
			require.NotContains(t, text, "REPLACE_WITH")
			r = clitest.Run(t, text, "config", "validate", "-")
			require.Equal(t, api.ExitOK, r.Code, r.Stderr)
			require.Empty(t, r.Stderr, "an example must not cause warnings")
			require.NoError(t, config.CheckSite(name, []byte(text)))
		})
	}
}

// The guide's cloud-configs are additions to a site's file. Its other YAML is only parsed here; e2e/site applies most of it.
func TestConfigValidate_AcceptsExamplesOfK3sGuide(t *testing.T) {
	guide, err := os.ReadFile("../../docs/guides/k3s.md")
	require.NoError(t, err)
	blocks := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllStringSubmatch(string(guide), -1)
	require.NotEmpty(t, blocks)
	site := "p2p: {masters: 3, minimum_nodes: 3, network_token: " + clitest.NewToken(t) + "}\n" +
		"p2p.users: [{name: anna, role: admin, key: " + adminKey + "}]\n" +
		exampleKeys(t).Replace("users: [{name: ops, groups: [admin], ssh_authorized_keys: [REPLACE_WITH_SSH_KEY]}]\n"+
			`cosign-key: "-----BEGIN PUBLIC KEY-----\nREPLACE_WITH_COSIGN_KEY\n-----END PUBLIC KEY-----"`)

	for _, block := range blocks {
		example := block[1]
		for document := range strings.SplitSeq(example, "\n---\n") {
			require.NoError(t, yaml.Unmarshal([]byte(document), new(map[string]any)), document)
		}
		if strings.HasPrefix(example, "#cloud-config\n") {
			r := clitest.Run(t, example+site, "config", "validate", "-")
			require.Empty(t, r.Stderr, example)
			require.Equal(t, api.ExitOK, r.Code, example)
			require.NoError(t, config.CheckSite("site.yaml", []byte(example+site)), example)
		}
	}
}

// exampleKeys replaces the examples' placeholders, other than the token, with valid values.
func exampleKeys(t *testing.T) *strings.Replacer {
	t.Helper()
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	sshKey, err := ssh.NewPublicKey(public)
	require.NoError(t, err)
	cosignKey, err := x509.MarshalPKIXPublicKey(public)
	require.NoError(t, err)
	template := &x509.Certificate{IsCA: true, BasicConstraintsValid: true}
	ca, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(t, err)
	witnessField := strings.Repeat("a", 26)

	return strings.NewReplacer(
		"REPLACE_WITH_SSH_KEY", strings.TrimSpace(string(ssh.MarshalAuthorizedKey(sshKey))),
		"REPLACE_WITH_ADMIN_KEY", adminKey,
		"REPLACE_WITH_COSIGN_KEY", base64.StdEncoding.EncodeToString(cosignKey),
		"REPLACE_WITH_CA_CERTIFICATE", base64.StdEncoding.EncodeToString(ca),
		"REPLACE_WITH_WITNESS", "witness1-"+witnessField+"@192.0.2.9:4849",
	)
}
