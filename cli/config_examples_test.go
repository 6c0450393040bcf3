package cli

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/base64"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/config"
)

const (
	examplesDir      = "../docs/examples"
	tokenPlaceholder = "REPLACE_WITH_TOKEN"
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
		"REPLACE_WITH_COSIGN_KEY", base64.StdEncoding.EncodeToString(cosignKey),
		"REPLACE_WITH_CA_CERTIFICATE", base64.StdEncoding.EncodeToString(ca),
		"REPLACE_WITH_WITNESS", "witness1-"+witnessField+"@192.0.2.9:4849",
	)
}
