package stagespec

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// Users have hit each of these cases: the configuration was valid, but the key did not work.
func TestCheckAuthorizedKeys_ExplainsInvalidKeys(t *testing.T) {
	const body = "AAAAC3NzaC1lZDI1NTE5AAAAIJdD7y3aLq454yWBdwLWbieU1ebz9/cu7/QEXn9OIeZJ"
	const key = "ssh-ed25519 " + body
	for _, whole := range []string{
		key, key + " ops@laptop", "  " + key + "\n", `restrict,from="10.0.0.0/8" ` + key, "# ops\n" + key + "\n" + key,
		"github:someone", "gitlab:someone", "https://keys.example/ops",
	} {
		require.Empty(t, checkAuthorizedKeys(whole), whole)
	}
	for text, reason := range map[string]string{
		"":                         "is empty",
		"ssh-ed25519 AAAA… ops":    "placeholder",
		"ssh-ed25519 AAAA... ops":  "placeholder",
		"ssh-ed25519 " + body[:40]: "truncated",
		"ssh-ed25519 " + body[:30] + " " + body[30:]: "truncated",
		body + " ops":                         "no key type",
		"~/.ssh/id_ed25519.pub":               "file path",
		"-----BEGIN OPENSSH PRIVATE KEY-----": "private key",
		"---- BEGIN SSH2 PUBLIC KEY ----":     "PuTTY",
		"http://keys.example/ops":             "only fetched over TLS",
		"gh:someone":                          "github:NAME",
		"ssh-dss AAAAB3NzaC1kc3MAAACBAP x":    "DSA",
		key + "\nssh-rsa AAAA":                "truncated",
	} {
		require.Contains(t, checkAuthorizedKeys(text), reason, text)
		if len(text) > 20 {
			require.NotContains(t, checkAuthorizedKeys(text), text[12:20], "the text may be a private key")
		}
	}
}
