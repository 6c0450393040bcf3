package node

import (
	"crypto/ed25519"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
)

func TestAdminKeys_FollowAppliedConfiguration(t *testing.T) {
	key, err := ssh.NewPublicKey(make(ed25519.PublicKey, ed25519.PublicKeySize))
	require.NoError(t, err)
	inGroup := func(group string) *config.Config {
		c, _, err := config.Parse("site.yaml", fmt.Appendf(nil,
			"#cloud-config\nusers: [{name: ada, groups: [%s], ssh_authorized_keys: [%q]}]\n",
			group, ssh.MarshalAuthorizedKey(key)), nil)
		require.NoError(t, err)
		return c
	}
	planner := &trial.Planner{Current: inGroup("admin")}
	keys := &adminKeys{config: planner}
	require.Equal(t, []ssh.PublicKey{key}, keys.current())
	planner.SetApplied(inGroup("users"))
	require.Empty(t, keys.current())
}
