package config

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMaskSecrets_RedactsDiff(t *testing.T) {
	require.Equal(t, `--- now
+++ then
@@ -1,6 +1,8 @@
 users:
+  - passwd: redacted
     ssh_authorized_keys: [ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ0Yk0b0O7Xy0k0b0O7Xy0k0b0O7Xy0k0b0 ops]
+notify: {heartbeat: redacted}
+users: [{groups: [a], passwd: redacted}]
+users: [{passwd: redacted}
+passwd: redacted
+tls_key: |
+  redacted
+  redacted
+mirror: https://redacted@registry.example/v2
+  redacted
 k3s: {enabled: false}
`, MaskSecrets(`--- now
+++ then
@@ -1,6 +1,8 @@
 users:
+  - passwd: a,b c
     ssh_authorized_keys: [ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ0Yk0b0O7Xy0k0b0O7Xy0k0b0O7Xy0k0b0 ops]
+notify: {heartbeat: "https://hc.example/1234", events: [a]}
+users: [{groups: [a], passwd: a}]
+users: [{passwd: a},
+passwd: a}
+tls_key: |
+  -----BEGIN PRIVATE KEY-----
+  short
+mirror: https://me:word@registry.example/v2
+  MIIEvQIBADANBgkqhkiG9w0BAQEFAASCBKcwggSjAgEAAoIBAQ==
 k3s: {enabled: false}
`))
}

func TestMaskSecrets_ShowsImageDigest(t *testing.T) {
	for _, source := range []string{"oci:registry.example/shop@", "site:"} {
		line := "+  release: " + source + "sha256:" + strings.Repeat("ab", 32) + "\n"
		require.Equal(t, line, MaskSecrets(line))
	}
}

func TestMaskSecrets_ShowsNodeID(t *testing.T) {
	const id = "12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA"
	for _, line := range []string{"+  nuc1: {id: " + id + ", role: master}\n", `-    id: "` + id + "\"\n"} {
		require.Equal(t, line, MaskSecrets(line))
	}
	long := strings.Repeat("a", len(id))
	for _, line := range []string{"+id: " + long, "+id: " + id + "a", "+{id: " + id + ", content: " + long + "}"} {
		require.Equal(t, "+redacted\n", MaskSecrets(line), line)
	}
}
