package commands

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// volumeSite has the offline worker w, with the volume shop/db. Commands run on the master m1.
type volumeSite struct {
	*controllertest.LANSite
	Cluster

	t       *testing.T
	volumes []admin.LocalVolume
	listErr error
}

func newVolumeSite(t *testing.T) *volumeSite {
	s := &volumeSite{LANSite: controllertest.NewLANSite(t), t: t}
	s.Join("w", roles.Worker)
	s.addVolume("db", "w")
	s.addVolume("other", "m1")
	return s
}

func (s *volumeSite) addVolume(name, node string) {
	claim := admin.Claim{Namespace: "shop", Name: name, UID: "1"}
	s.volumes = append(s.volumes, admin.LocalVolume{Claim: claim, Node: node})
}

func (s *volumeSite) LocalVolumes(context.Context) ([]admin.LocalVolume, error) {
	return s.volumes, s.listErr
}

// remove requests the removal of w, or only its plan.
func (s *volumeSite) remove(ctx context.Context, req api.ChangeRequest) (api.Change, error) {
	c := &Commands{
		Agent: new(controllertest.Agent), Ledger: fakeLedger{proposed: s.Ledger}, Cluster: s,
		Watch: siteFunc(func() (*site.Snapshot, error) { return s.SnapshotOf("m1"), nil }),
	}
	req.Action, req.Node = roles.RequestRemove, string(s.ID("w"))
	return c.ChangeMember(ctx, req)
}

func (s *volumeSite) confirm(volumes ...string) error {
	_, err := s.remove(s.t.Context(), api.ChangeRequest{Confirm: true, LoseVolumes: volumes})
	return err
}

func (s *volumeSite) plan(req api.ChangeRequest) api.Change {
	plan, err := s.remove(s.t.Context(), req)
	require.NoError(s.t, err)
	return plan
}

func (s *volumeSite) givenUp() []string {
	r, _, err := roles.Read[roles.LostVolumes](s.View(), roles.VolumesKey(s.ID("w")))
	require.NoError(s.t, err)
	return claimNames(r.Value.Claims)
}

func TestRemove_GivesUpOnlyVolumesThatAnAdminNamed(t *testing.T) {
	s := newVolumeSite(t)
	before, shown := s.View().Index(), s.plan(api.ChangeRequest{}).Volumes
	require.Equal(t, []string{"shop/db"}, shown)
	require.ErrorIs(t, s.confirm(), api.ErrRefused)
	require.ErrorIs(t, s.confirm(api.UnknownVolumes), api.ErrRefused)
	operator := api.WithCaller(t.Context(), &api.Caller{Me: api.Me{Role: roles.LevelOperator}})
	_, err := s.remove(operator, api.ChangeRequest{Confirm: true, LoseVolumes: shown})
	require.ErrorIs(t, err, api.ErrRefused)
	s.addVolume("late", "w")
	require.ErrorIs(t, s.confirm(shown...), api.ErrRefused)
	require.Equal(t, before, s.View().Index())

	require.NoError(t, s.confirm("shop/db", "shop/late", "shop/other"))
	require.Equal(t, []string{"shop/db", "shop/late"}, s.givenUp())
	require.Equal(t, s.View().IndexOf(roles.RequestKey(s.ID("w"))), s.View().IndexOf(roles.VolumesKey(s.ID("w"))))
}

func TestRemove_DeletesNothingWhileKubernetesCannotBeAsked(t *testing.T) {
	s := newVolumeSite(t)
	s.listErr = errors.New("no quorum")
	require.ErrorIs(t, s.confirm("shop/db"), api.ErrRefused)
	s.Publish("w", site.Facts{})
	require.Empty(t, s.plan(api.ChangeRequest{}).Volumes, "it has reported that it has none")
	s.Publish("w", site.Facts{Kubernetes: site.KubernetesFacts{HasVolumes: true}})
	require.ErrorIs(t, s.confirm(), api.ErrRefused)
	require.NoError(t, s.confirm(api.UnknownVolumes, "shop/db"))
	require.Empty(t, s.givenUp())
}

func TestRemove_GivesUpVolumesOfNodeThatHasLeft(t *testing.T) {
	for _, prefix := range []string{roles.PrefixRemoved, roles.PrefixRevoked} {
		s := newVolumeSite(t)
		s.Put(prefix+string(s.ID("w")), struct{}{})
		poll := api.ChangeRequest{SinceGeneration: new(0)}
		require.Equal(t, api.ChangeDone, s.plan(poll).State)
		require.Equal(t, []string{"shop/db"}, s.plan(poll).Volumes)
		require.ErrorIs(t, s.confirm(), api.ErrRefused)
		require.NoError(t, s.confirm("shop/db"))
		require.Equal(t, []string{"shop/db"}, s.givenUp())
		require.Empty(t, s.View().List(roles.PrefixRequest))
		require.Equal(t, api.ChangeRunning, s.plan(poll).State, "until the claims are gone")
	}
}
