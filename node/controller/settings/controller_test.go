package settings

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/roles"
)

func TestController_TakesSettingsOnlyFromFounder(t *testing.T) {
	const keyFile = "../../../upgrade/image/testdata/cosign/ec.pub"
	s := controllertest.NewLANSite(t)
	s.Join("spare", roles.MasterHA)
	// coordinate runs the controller on a node that has this file, and returns the path of the node's keys.
	coordinate := func(name, text string) string {
		own, _, err := config.Parse("site.yaml", []byte("#cloud-config\n"+text), nil)
		require.NoError(t, err)
		c := &Controller{Env: controllertest.Env(s), Config: own, KeysFile: filepath.Join(t.TempDir(), "keys")}
		for range 2 {
			snapshot := s.SnapshotOf(name)
			snapshot.LeaderSince = time.Now()
			_, err := c.Reconcile(t.Context(), snapshot)
			require.NoError(t, err)
		}
		return c.KeysFile
	}
	require.NoFileExists(t, coordinate("spare", "upgrade.release: os:old"))
	require.Zero(t, s.View().IndexOf(roles.KeySettings))

	coordinate("m1", "upgrade.release: os:v1\ncosign-key: "+keyFile)
	inherited, err := os.ReadFile(coordinate("spare", "upgrade.release: os:old\ncosign: false"))
	require.NoError(t, err)
	want, err := os.ReadFile(keyFile)
	require.NoError(t, err)
	require.Equal(t, want, inherited)
	coordinate("m2", "upgrade.release: os:edited")
	require.Equal(t, "os:v1", s.SnapshotOf("m1").Settings.Release)
}
