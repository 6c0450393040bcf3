package tiebreaker

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/relay/relaytest"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
)

// deadAddress refuses connections.
const deadAddress = "127.0.0.1:9"

// fixedToken is the token of a site that never rotates it.
type fixedToken struct{ token.Token }

func (f fixedToken) Current() token.Token { return f.Token }

// testWitness is a witness whose roster has one site.
type testWitness struct {
	*relaytest.Relay
	tokens fixedToken
}

func startWitness(t *testing.T) testWitness {
	own, err := token.Generate(token.Options{})
	require.NoError(t, err)
	return testWitness{relaytest.Start(t, own.Encode()), fixedToken{own}}
}

// createVote enrols two masters, and returns the first tiebreaker once its state exists.
func (w testWitness) createVote(t *testing.T, a, b *identity.Identity) roles.Tiebreaker {
	vote := roles.Tiebreaker{N: 1, Masters: [2]roles.NodeID{site.NodeID(a.ID()), site.NodeID(b.ID())}, Witness: w.Witness.String()}
	for _, node := range []*identity.Identity{a, b} {
		enrolment, err := clientFor(t, vote, node).Enrol(t.Context(), w.tokens.Token, nil)
		require.NoError(t, err)
		vote.Incarnation = enrolment.Incarnation
	}
	require.NoError(t, clientFor(t, vote, a).Create(t.Context()))
	return vote
}

func clientFor(t *testing.T, vote roles.Tiebreaker, node *identity.Identity) *witness.Client {
	spec, credential, err := credentialFor(vote, node)
	require.NoError(t, err)
	client := witness.NewClient(spec, credential)
	t.Cleanup(client.Close)
	return client
}

func lineAt(spec witness.Spec, address string) string {
	spec.Address = address
	return spec.String()
}

// movedWitnessSite is a master without quorum, whose ledger has the witness at deadAddress.
type movedWitnessSite struct {
	*controllertest.SingleNodeSite
	t          *testing.T
	witness    witness.Spec // at its new address
	path       string
	server     testWitness
	configured string
	ask        func(context.Context, witness.Request) (witness.Response, error) // as given to the ledger
}

func newMovedWitnessSite(t *testing.T) *movedWitnessSite {
	s := &movedWitnessSite{
		SingleNodeSite: controllertest.NewSingleNodeSite(t), t: t, server: startWitness(t),
		path: filepath.Join(t.TempDir(), "state"),
	}
	s.witness = s.server.Witness
	old := lineAt(s.witness, deadAddress)
	vote := s.server.createVote(t, s.Identity, controllertest.NewIdentity(t))
	vote.Witness = old
	_, err := s.Ledger.Propose(t.Context(), decisions.Txn{}.Set(roles.KeyTiebreaker, sitetest.Record(t, roles.KeyTiebreaker, 0, vote).Value))
	require.NoError(t, err)
	s.setPolicy(old)
	s.Ledger.NoQuorum = true
	return s
}

func (s *movedWitnessSite) setPolicy(line string) {
	txn, err := member.PolicyTxn(s.Ledger.View(), map[string]any{"witness": line})
	require.NoError(s.t, err)
	_, err = s.Ledger.Propose(s.t.Context(), txn)
	require.NoError(s.t, err)
}

type recordingReplica struct {
	*sitetest.Ledger
	site *movedWitnessSite
}

func (r recordingReplica) SetTiebreaker(_ int, ask func(context.Context, witness.Request) (witness.Response, error)) {
	r.site.ask = ask
}

// start returns the controller of a newly started agent.
func (s *movedWitnessSite) start() *Controller {
	env := controllertest.Env(s.Ledger)
	return &Controller{
		Env: env, Replica: recordingReplica{s.Ledger, s}, Identity: s.Identity, Tokens: s.server.tokens, Disk: workingDisk{},
		Locator: &WitnessLocator{Env: env, Path: s.path, Identity: s.Identity, Configured: s.configured},
		Proxy:   &Proxy{Dir: s.t.TempDir()},
	}
}

// reconcile runs c as on a master that is not the coordinator.
func (s *movedWitnessSite) reconcile(c *Controller) condition.List {
	snapshot := *s.Snapshot()
	snapshot.LeaderSince = time.Time{}
	result, err := c.Reconcile(s.t.Context(), &snapshot)
	require.NoError(s.t, err)
	require.Equal(s.t, witnessFastPollInterval, result.Next)
	return result.Conditions
}

// canVote reports whether the ledger reaches the witness.
func (s *movedWitnessSite) canVote() bool {
	_, err := s.ask(s.t.Context(), witness.Request{Op: witness.OpPreVote})
	return err == nil
}

func (s *movedWitnessSite) policyWitness() string { return s.Snapshot().State.Policy.Witness }

// slackhq/nebula#273
func TestWitnessLocator_AcceptsNewAddressWithoutQuorum(t *testing.T) {
	s := newMovedWitnessSite(t)
	c := s.start()
	s.reconcile(c)
	require.False(t, s.canVote())

	require.NoError(t, c.Locator.Move(t.Context(), s.Snapshot(), s.witness.String()))
	conditiontest.MatchAll(t, condition.List{condition.TypeTiebreakerDegraded.Warning("uses the witness")}, s.reconcile(c))
	require.True(t, s.canVote())

	c = s.start() // a power cut
	require.Equal(t, s.witness.Address, c.Locator.address(*s.Snapshot().State.Tiebreaker))
	s.Ledger.NoQuorum = false
	s.reconcile(c)
	require.Equal(t, s.witness.String(), s.policyWitness())
	require.Empty(t, s.reconcile(c))
	require.True(t, s.canVote())
	require.Empty(t, s.start().Locator.load().Requested)
}

func TestWitnessLocator_RejectsUnverifiedAddress(t *testing.T) {
	s, other := newMovedWitnessSite(t), startWitness(t).Witness
	c := s.start()
	for name, line := range map[string]string{
		"nothing listens":            lineAt(s.witness, deadAddress),
		"another key at the address": lineAt(s.witness, other.Address),
		"another witness":            other.String(),
	} {
		require.Error(t, c.Locator.Move(t.Context(), s.Snapshot(), line), name)
	}
	require.NoFileExists(t, s.path)
}

func TestWitnessLocator_RequestDoesNotOverwriteLaterPolicy(t *testing.T) {
	s := newMovedWitnessSite(t)
	c := s.start()
	require.NoError(t, c.Locator.Move(t.Context(), s.Snapshot(), s.witness.String()))
	s.Ledger.NoQuorum = false
	later := lineAt(s.witness, "127.0.0.2:9")
	s.setPolicy(later)

	require.Equal(t, []condition.Code{condition.WitnessAddressOutdated}, s.reconcile(s.startWithConfig()).Codes())
	require.Equal(t, later, s.policyWitness())
	require.Empty(t, s.start().Locator.load().Requested)
}

// startWithConfig starts an agent whose cloud-config has the witness's new address.
func (s *movedWitnessSite) startWithConfig() *Controller {
	s.configured = s.witness.String()
	return s.start()
}

func TestWitnessLocator_UsesConfiguredAddressWithoutChangingPolicy(t *testing.T) {
	s := newMovedWitnessSite(t)
	c, before := s.startWithConfig(), s.policyWitness()
	for _, s.Ledger.NoQuorum = range []bool{true, false} {
		require.Equal(t, []condition.Code{condition.WitnessAddressOutdated}, s.reconcile(c).Codes())
		require.True(t, s.canVote())
		require.Equal(t, before, s.policyWitness())
	}
	s.setPolicy(s.witness.String())
	require.Empty(t, s.reconcile(c))
}

func TestWitnessLocator_WorksWithUnwritableDisk(t *testing.T) {
	s := newMovedWitnessSite(t)
	s.path = filepath.Join(os.DevNull, "state")
	c := s.start()
	require.Error(t, c.Locator.Move(t.Context(), s.Snapshot(), s.witness.String()))
	_, err := c.Reconcile(t.Context(), s.Snapshot())
	require.Error(t, err)
	require.True(t, s.canVote())
}
