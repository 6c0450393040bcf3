package commands

import (
	"bytes"
	"context"
	"crypto/sha256"
	"io"
	"testing"

	"filippo.io/age"
	"filippo.io/age/agessh"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/snapshot/archive"
	"github.com/muster-edge/muster/k3s/upstream"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/roles"
)

// snapshotSite has a user of each role. Commands run on the master m1, which serves an etcd.
type snapshotSite struct {
	*controllertest.LANSite
	Cluster
	Distro

	commands *Commands
	k3s      k3s.State
	keys     map[roles.AccessLevel]age.Identity
}

func newSnapshotSite(t *testing.T) *snapshotSite {
	useSnapshotRoot(t, map[string]string{upstream.EtcdDir + "/member/snap/db": "data", upstream.ServerToken: "secret"})
	s := &snapshotSite{
		LANSite: controllertest.NewLANSite(t), keys: map[roles.AccessLevel]age.Identity{},
		k3s: k3s.State{Serving: true, CAHash: "c0ffee", Version: "v1.36.3+k3s1"},
	}
	for level, seed := range map[roles.AccessLevel]byte{roles.LevelViewer: 101, roles.LevelOperator: 102, roles.LevelAdmin: 103} {
		user := identitytest.FromSeed(t, seed)
		s.Put(roles.PrefixUser+user.ID().String(), roles.User{Name: string(level), Level: level})
		key, err := agessh.NewEd25519Identity(user.Ed25519())
		require.NoError(t, err)
		s.keys[level] = key
	}
	s.commands = &Commands{
		Agent: new(controllertest.Agent), Ledger: fakeLedger{proposed: s.Ledger}, Cluster: s, Distro: s,
		Watch:        siteFunc(func() (*site.Snapshot, error) { return s.SnapshotOf("m1"), nil }),
		ConfigReader: &trial.Planner{Current: new(config.Config)},
	}
	return s
}

func (s *snapshotSite) State() k3s.State { return s.k3s }

func (s *snapshotSite) SaveEtcd(_ context.Context, w io.Writer) error {
	page := make([]byte, 4096)
	sum := sha256.Sum256(page)
	_, err := w.Write(append(page, sum[:]...))
	return err
}

func (s *snapshotSite) export(t *testing.T) []byte {
	download, err := s.commands.ExportSnapshot(t.Context(), nil)
	require.NoError(t, err)
	defer download.Close()
	file, err := io.ReadAll(download)
	require.NoError(t, err)
	return file
}

func TestExportSnapshot_OpensOnlyForAdmins(t *testing.T) {
	s := newSnapshotSite(t)
	file := s.export(t)
	header, err := archive.Verify(bytes.NewReader(file), s.keys[roles.LevelAdmin])
	require.NoError(t, err)
	require.Equal(t, "c0ffee", header.Cluster)
	require.Len(t, header.Keys, 1)
	for _, level := range []roles.AccessLevel{roles.LevelViewer, roles.LevelOperator} {
		_, err := archive.Verify(bytes.NewReader(file), s.keys[level])
		require.ErrorIs(t, err, archive.ErrWrongKey)
	}
	kept, err := snapshotStore.List()
	require.NoError(t, err)
	require.Empty(t, kept)
}

func TestExportSnapshot_RefusesMasterThatDoesNotServeTheCluster(t *testing.T) {
	s := newSnapshotSite(t)
	for _, s.k3s = range []k3s.State{{CAHash: "c0ffee"}, {Serving: true, CAHash: "other"}} {
		_, err := s.commands.ExportSnapshot(t.Context(), nil)
		require.ErrorIs(t, err, api.ErrRefused)
	}
}

// upload imports a file as an admin's laptop does, but only so many bytes of it.
func (s *snapshotSite) upload(t *testing.T, file []byte, limit int64) (api.Snapshot, error) {
	decrypted, err := archive.Decrypt(bytes.NewReader(file), s.keys[roles.LevelAdmin])
	require.NoError(t, err)
	return s.commands.ImportSnapshot(t.Context(), api.Upload{Reader: io.LimitReader(decrypted, limit), Size: -1})
}

func TestRestoreSnapshot_StartsRestoreOfAnotherClustersFile(t *testing.T) {
	file := newSnapshotSite(t).export(t)
	s := newSnapshotSite(t)
	s.Put(roles.KeyEpoch, roles.Epoch{N: 1, Init: s.ID("m1"), CAHash: "rebuilt", Formed: true})
	before := s.View().Index()
	plan := func(datastore, version string) (api.Restore, error) {
		file := &api.Snapshot{Cluster: "c0ffee", Datastore: datastore, K3s: version}
		return s.commands.RestoreSnapshot(t.Context(), api.RestoreRequest{Snapshot: "home.age", File: file})
	}
	_, err := plan("sqlite", s.k3s.Version)
	require.ErrorIs(t, err, api.ErrRefused)
	_, err = plan("etcd", "v1.37.0+k3s1")
	require.ErrorIs(t, err, api.ErrRefused)
	preview, err := plan("etcd", s.k3s.Version)
	require.NoError(t, err)
	require.True(t, preview.OtherCluster)
	_, err = s.upload(t, file, 100)
	require.Error(t, err)
	stored, err := snapshotStore.List()
	require.NoError(t, err)
	require.Empty(t, stored)
	require.Equal(t, before, s.View().Index())

	imported, err := s.upload(t, file, 1<<20)
	require.NoError(t, err)
	_, err = s.commands.RestoreSnapshot(t.Context(), api.RestoreRequest{Snapshot: imported.Name, Confirm: true})
	require.NoError(t, err)
	now := s.SnapshotOf("m1").State
	require.Equal(t, "c0ffee", now.Restore.CAHash)
	require.Equal(t, "rebuilt", now.CAHash(), "the site keeps its cluster until the snapshot serves")
}
