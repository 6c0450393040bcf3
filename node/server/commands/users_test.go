package commands

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config"
)

func TestLoginsOf_NamesEachCredentialWithoutSecrets(t *testing.T) {
	cfg, _, err := config.ParseSite("site.yaml", []byte(`#cloud-config
users:
  - name: ops
    groups: [admin]
    passwd: SECRET
    ssh_authorized_keys:
      - command="SECRET" ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl ben@laptop
      - github:anna
      - https://keys.example/SECRET
`))
	require.NoError(t, err)
	var credentials []string
	for _, login := range loginsOf(cfg) {
		require.True(t, login.Root)
		credentials = append(credentials, login.Credential)
	}
	require.Equal(t, []string{
		"password", "SHA256:+DiY3wvvV6TuJJhbpZisF/zLDA0zPMSvHdkr4UvCOqU ben@laptop", "github:anna", "keys from a URL",
	}, credentials)
}
