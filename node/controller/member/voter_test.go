package member

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

type fakeVoter struct{ runs bool }

func (v *fakeVoter) Status() ledger.Status { return ledger.Status{Voter: v.runs} }
func (v *fakeVoter) InRaftConfig() bool    { return v.runs }

func (v *fakeVoter) SetVoter(runs bool) error {
	v.runs = runs
	return nil
}

// Only the coordinator seals secrets, so a master that was elected without them would never get them.
func TestVoterController_NewMasterWaitsForSecrets(t *testing.T) {
	s, raft := newSecretsSite(t), &fakeVoter{}
	s.set(roles.KeyGenesis, roles.Genesis{
		Version: 1, Site: "s", Range: "10.1.0.0/16", Policy: []byte(`{"kubernetes":true}`),
	})
	s.coordinate(s.a)
	s.setMasters(s.a, s.c)
	c := &VoterController{Env: controllertest.Env(s.ledger), Raft: raft}

	result, err := c.Reconcile(t.Context(), s.snapshot(s.c))
	require.NoError(t, err)
	require.True(t, conditiontest.Has(result.Conditions, condition.TypeRoleChanging.Pending("secrets")))
	require.False(t, raft.runs)

	s.coordinate(s.a)
	_, err = c.Reconcile(t.Context(), s.snapshot(s.c))
	require.NoError(t, err)
	require.True(t, raft.runs)
}
