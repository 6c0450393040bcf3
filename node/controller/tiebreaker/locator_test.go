package tiebreaker

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/relay/relaytest"
	"github.com/muster-edge/muster/p2p/roster"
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

// enrol enrols a node as the only master, and returns the witness's incarnation.
func (w testWitness) enrol(t *testing.T, node *identity.Identity) string {
	client := newVoteClients(w.Witness, node, member.VoteKeys{}, roles.Tiebreaker{})[0]
	defer client.Close()
	enrolment, err := client.Enrol(t.Context(), w.tokens.Token, []peer.ID{node.ID()})
	require.NoError(t, err)
	return enrolment.Incarnation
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
	secrets    *member.Secrets
	path       string
	server     testWitness
	configured string
	ask        func(context.Context, witness.Request) (witness.Response, error) // as given to the ledger
}

func newMovedWitnessSite(t *testing.T) *movedWitnessSite {
	s := &movedWitnessSite{
		SingleNodeSite: controllertest.NewSingleNodeSite(t), t: t, server: startWitness(t),
		secrets: &member.Secrets{Identity: controllertest.NewIdentity(t)}, path: filepath.Join(t.TempDir(), "state"),
	}
	keys := member.VoteKeys{Site: "site", Votes: []member.VoteKey{{Key: "vote"}}}
	s.witness = s.server.Witness
	self := s.secrets.Identity
	s.server.Send(roster.Roster{Sites: []roster.Site{{Keys: []token.SiteKey{s.server.tokens.SiteKey()}, Nodes: []peer.ID{self.ID()}}}})
	old := lineAt(s.witness, deadAddress)
	vote := roles.Tiebreaker{N: 1, Witness: old, Incarnation: s.server.enrol(t, self), Stored: true}
	for _, client := range newVoteClients(s.witness, self, keys, vote) {
		require.NoError(t, client.Create(t.Context()))
		client.Close()
	}
	text, err := json.Marshal(keys)
	require.NoError(t, err)
	txn := decisions.Txn{}.Set(roles.KeyTiebreaker, sitetest.Record(t, roles.KeyTiebreaker, 0, vote).Value)
	txn, err = member.AddSecret(s.Ledger.View(), txn, roles.SecretVoteStateKey, text, []peer.ID{s.secrets.Identity.ID()})
	require.NoError(t, err)
	_, err = s.Ledger.Propose(t.Context(), txn)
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
		Env: env, Replica: recordingReplica{s.Ledger, s}, Secrets: s.secrets, Tokens: s.server.tokens,
		Locator: &WitnessLocator{Env: env, Path: s.path, Secrets: s.secrets, Configured: s.configured},
		Store:   &VoteStore{Dir: s.t.TempDir()},
	}
}

// reconcile runs c as on a master that is not the coordinator.
func (s *movedWitnessSite) reconcile(c *Controller) []condition.Code {
	snapshot := *s.Snapshot()
	snapshot.LeaderSince = time.Time{}
	conditions, err := c.Reconcile(s.t.Context(), &snapshot)
	require.NoError(s.t, err)
	return conditions.Codes()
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
	require.Equal(t, []condition.Code{condition.WitnessAddressPending}, s.reconcile(c))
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

	require.Equal(t, []condition.Code{condition.WitnessAddressOutdated}, s.reconcile(s.startWithConfig()))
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
		require.Equal(t, []condition.Code{condition.WitnessAddressOutdated}, s.reconcile(c))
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
