package member

import (
	"context"
	"slices"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
)

// WitnessLine returns the line of the policy's witness, including the pass that the policy omits. It returns "" if the
// site has no witness, or if this node does not have the pass.
func (k *Secrets) WitnessLine(s *site.Snapshot) (string, error) {
	sealed, err := k.Open(s.View, roles.SecretWitness)
	if err != nil {
		return "", err
	}
	for _, line := range []string{sealed, k.ConfiguredWitness} {
		if roles.PublicWitnessSpec(line) == s.State.Policy.Witness {
			return line, nil
		}
	}
	return "", nil
}

// AddWitnessLine adds to txn that line is sealed to the masters. It returns an error if line is malformed or has no
// pass. The empty line deletes the secret.
func AddWitnessLine(view decisions.View, txn decisions.Txn, line string) (decisions.Txn, error) {
	if line == "" {
		if key := roles.SecretKey(roles.SecretWitness); view.IndexOf(key) > 0 {
			txn = txn.If(key, view.IndexOf(key)).Delete(key)
		}
		return txn, nil
	}
	if _, err := witness.ParseSpec(line); err != nil {
		return txn, err
	}
	return AddSecret(view, txn, roles.SecretWitness, []byte(line), ledger.Masters(view))
}

// keepWitnessLine seals the witness's line to all masters. Every master runs it: a site is founded without the secret,
// and the coordinator may not be the one that has the line in its configuration.
func (k *Secrets) keepWitnessLine(ctx context.Context, s *site.Snapshot) error {
	if s.State.Policy.Witness == "" {
		return nil
	}
	masters := ledger.Masters(s.View)
	secret, err := secrets.Read(s.View, roles.SecretWitness)
	if err != nil {
		return err
	}
	missing, self := secret.Missing(masters), k.Identity.ID()
	// The sealed line may have a corrected pass, so a configured one must not replace it.
	cannotRead := secret.Exists() && slices.Contains(missing, self)
	if len(missing) == 0 || cannotRead || !slices.Contains(masters, self) {
		return nil
	}
	line, err := k.WitnessLine(s)
	if err != nil || line == "" {
		return err
	}
	txn, err := AddWitnessLine(s.View, site.IfUnchanged(s.View, roles.KeyPolicy), line)
	if err != nil {
		return err
	}
	return k.propose(ctx, txn)
}
