package configuration

import (
	"errors"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/roles"
)

func withSecret(secret string) string { return oldText + "k3s: {env: {KEY: " + secret + "}}\n" }

func installedWith(t *testing.T, role roles.Role, secret string) *fixture {
	b := newFixture(t)
	b.site.State.Roles["a"] = role
	require.NoError(t, os.WriteFile(b.file, []byte(withSecret(secret)), 0o600))
	b.start()
	return b
}

func TestConfiguration_FactsDoNotDependOnMasterSecrets(t *testing.T) {
	var ids [2][]string
	for i, secret := range []string{"one", "two"} {
		b := installedWith(t, roles.Master, secret)
		for _, change := range []func() error{
			func() error { return nil },
			func() error {
				text := []byte(withSecret(secret))
				return errors.Join(b.Store.Prepare(),
					b.Store.Begin(b.file, text, nil, trial.Version{Revision: "2"}, trial.Options{}), b.Store.Commit())
			},
			func() error { return os.WriteFile(b.file, []byte(withSecret(secret+"-edited")), 0o600) },
		} {
			require.NoError(t, change())
			b.step()
			ids[i] = append(ids[i], b.facts().ID)
		}
	}
	require.Equal(t, ids[0], ids[1])
}

func TestConfiguration_ReplacesInstalledFileThatDiffers(t *testing.T) {
	b := installedWith(t, roles.Master, "own")
	b.decide(2, newText)
	b.step()
	require.NotZero(t, b.Request())
}

func TestConfiguration_NewMasterWaitsForItsSettingsWithoutTimeLimit(t *testing.T) {
	for role, wantBlocked := range map[roles.Role]bool{roles.Worker: false, roles.MasterHA: true} {
		b := installedWith(t, role, "outdated")
		b.firstStart, b.JoinedAt = true, time.Now().Add(-2*initialConfigTimeout)
		b.decide(1, newText)
		b.site.Configuration.LastGood = "a"
		require.Equal(t, wantBlocked, !b.K3sBlockedReason(b.site).IsZero(), role)
	}
}
