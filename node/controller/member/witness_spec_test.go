package member

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// testWitnessSpec returns a spec whose pass consists of the given letter.
func testWitnessSpec(pass string) string {
	return "witness1-" + strings.Repeat("a", 26) + "." + strings.Repeat(pass, 26) + "@192.0.2.9:4849"
}

// newWitnessSite returns a site whose policy names the witness of testWitnessSpec.
func newWitnessSite(t *testing.T) *secretsSite {
	s, policy := newSecretsSite(t), roles.DefaultPolicy()
	policy.Kubernetes, policy.Witness = false, testWitnessSpec("e")
	s.set(roles.KeyPolicy, policy)
	return s
}

// runWithWitness runs the controller on a node that is not the coordinator and has line in its configuration.
func (s *secretsSite) runWithWitness(node *identity.Identity, line string) {
	secrets, now := s.secrets(node), s.snapshot(node)
	secrets.ConfiguredWitness, now.LeaderSince = line, time.Time{}
	_, err := secrets.Reconcile(s.t.Context(), now)
	require.NoError(s.t, err)
}

func (s *secretsSite) witnessSpec(node *identity.Identity) string {
	line, err := s.secrets(node).WitnessSpec(s.snapshot(node))
	require.NoError(s.t, err)
	return line
}

func TestWitnessSpec_IsSealedToMastersOnly(t *testing.T) {
	s, line := newWitnessSite(t), testWitnessSpec("e")
	s.runWithWitness(s.c, line)
	s.runWithWitness(s.a, strings.Replace(line, "192.0.2.9", "192.0.2.10", 1))
	require.Empty(t, s.witnessSpec(s.a), "neither a worker's line nor that of another witness is sealed")

	s.runWithWitness(s.b, line)
	require.Equal(t, line, s.witnessSpec(s.a))
	require.Empty(t, s.witnessSpec(s.c))

	s.setMasters(s.a, s.c)
	s.runWithWitness(s.a, "")
	require.Equal(t, line, s.witnessSpec(s.c))
}

func TestWitnessSpec_ConfigurationDoesNotReplaceSealedPass(t *testing.T) {
	s, corrected := newWitnessSite(t), testWitnessSpec("i")
	txn, err := AddWitnessSpec(s.ledger.View(), decisions.Txn{}, corrected)
	require.NoError(t, err)
	_, err = s.ledger.Propose(t.Context(), txn)
	require.NoError(t, err)

	s.setMasters(s.a, s.c)
	s.runWithWitness(s.c, testWitnessSpec("e"))
	s.runWithWitness(s.a, testWitnessSpec("e"))
	require.Equal(t, corrected, s.witnessSpec(s.c))
}
