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

// WitnessSpec returns the spec of the policy's witness, including the pass that the policy omits. It returns "" if the
// site has no witness, or if this node does not have the pass.
func (k *Secrets) WitnessSpec(s *site.Snapshot) (string, error) {
	sealed, err := k.Open(s.View, roles.SecretWitness)
	if err != nil {
		return "", err
	}
	for _, spec := range []string{sealed, k.ConfiguredWitness} {
		if public := roles.PublicWitnessSpec(spec); public == s.State.Policy.Witness && public != spec {
			return spec, nil
		}
	}
	return "", nil
}

// AddWitnessSpec extends txn to seal spec to the masters. It returns an error if spec is malformed or has no pass. An
// empty spec deletes the secret.
func AddWitnessSpec(view decisions.View, txn decisions.Txn, spec string) (decisions.Txn, error) {
	if spec == "" {
		if key := roles.SecretKey(roles.SecretWitness); view.IndexOf(key) > 0 {
			txn = txn.If(key, view.IndexOf(key)).Delete(key)
		}
		return txn, nil
	}
	if _, err := witness.ParseSpec(spec); err != nil {
		return txn, err
	}
	return AddSecret(view, txn, roles.SecretWitness, []byte(spec), ledger.Masters(view))
}

// ensureWitnessSpec seals the witness's spec to all masters. Every master runs it: a site is founded without the
// secret, and the coordinator may not have the spec in its configuration.
func (k *Secrets) ensureWitnessSpec(ctx context.Context, s *site.Snapshot) error {
	if s.State.Policy.Witness == "" {
		return nil
	}
	masters := ledger.Masters(s.View)
	secret, err := secrets.Read(s.View, roles.SecretWitness)
	if err != nil {
		return err
	}
	missing, self := secret.Missing(masters), k.Identity.ID()
	// The sealed spec may have a corrected pass, so a configured one must not replace it.
	cannotRead := secret.Exists() && slices.Contains(missing, self)
	if len(missing) == 0 || cannotRead || !slices.Contains(masters, self) {
		return nil
	}
	spec, err := k.WitnessSpec(s)
	if err != nil || spec == "" {
		return err
	}
	txn, err := AddWitnessSpec(s.View, site.IfUnchanged(s.View, roles.KeyPolicy), spec)
	if err != nil {
		return err
	}
	return k.propose(ctx, txn)
}
