package member

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/roles"
)

// secretBytes is the length of generated Kubernetes tokens, before hex encoding.
const secretBytes = 32

// Secrets creates the site's secrets, and encrypts (seals) them for exactly the nodes that need them. The masters get the
// server token, and every node the separate agent token. The coordinator generates them in advance, so that nothing has
// to be read from a node that may be dead.
type Secrets struct {
	controller.Env

	Identity *identity.Identity
}

// Reconcile implements [controller.Reconciler].
func (k *Secrets) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	err := k.sealMasterConfigurations(ctx, s)
	if err != nil || !s.IsCoordinator() {
		return controller.Result{}, err
	}
	for _, name := range []string{
		roles.SecretNetworkToken, roles.SecretConfiguration + roles.ConfigurationSlots[0],
		roles.SecretConfiguration + roles.ConfigurationSlots[1],
	} {
		if s.View.IndexOf(roles.SecretKey(name)) > 0 { // a user creates these, so only keep them sealed
			if err := k.ensureSealed(ctx, s.View, name, TokenRecipients(s.View)); err != nil {
				return controller.Result{}, err
			}
		}
	}
	masters, allNodes, err := recipients(s.State, s.Voters)
	if err != nil || len(masters) == 0 {
		return controller.Result{}, err
	}
	if !s.State.Policy.Kubernetes {
		return controller.Result{}, nil
	}
	err = errors.Join(
		k.deleteUnusedValues(ctx, s),
		k.ensureSealed(ctx, s.View, roles.SecretServerToken, masters),
		k.ensureSealed(ctx, s.View, roles.SecretAgentToken, allNodes),
	)
	warnings, keyErr := k.reconcileSnapshotKey(ctx, s, masters)
	return controller.Result{Conditions: warnings}, errors.Join(err, keyErr)
}

// recipients returns the readers of the server token and of the agent token. Masters come first, so that they are
// served first if the readers do not fit in one ledger entry. Both lists are empty until the first master has its role.
// They include voters that have no role yet, because the next coordinator must be able to read a secret to reseal it.
func recipients(state roles.State, voters []peer.ID) (masters, allNodes []peer.ID, err error) {
	if masters, err = site.PeersOf(state.Masters()); err != nil || len(masters) == 0 {
		return nil, nil, err
	}
	allNodes = slices.Clone(masters)
	for _, member := range state.Members {
		id, err := site.PeerOf(member.ID)
		if err != nil {
			return nil, nil, err
		}
		if !member.Removed && !slices.Contains(allNodes, id) {
			allNodes = append(allNodes, id)
		}
	}
	for _, voter := range voters {
		// A replaced or revoked node may briefly remain a voter.
		id := site.NodeID(voter)
		belongs := state.IsMember(id) || slices.Contains(state.FoundingMasters, id)
		if role := state.Roles[id]; !belongs || (role != roles.None && !role.IsMaster()) {
			continue
		}
		if !slices.Contains(masters, voter) {
			masters = append(masters, voter)
		}
		if !slices.Contains(allNodes, voter) {
			allNodes = append(allNodes, voter)
		}
	}
	return masters, allNodes, nil
}

// ensureSealed creates the secret if it does not exist, and seals it to any recipient that cannot read it yet. Revoking
// access requires replacing the secret, because a former reader already knows it.
func (k *Secrets) ensureSealed(ctx context.Context, view decisions.View, name string, to []peer.ID) error {
	secret, err := secrets.Read(view, name)
	if err != nil {
		return err
	}
	if !secret.Exists() {
		return k.Replace(ctx, secret, NewSecret(), to)
	}
	if len(secret.Missing(to)) == 0 {
		return nil
	}
	text, err := secret.Open(k.Identity)
	if err != nil {
		return fmt.Errorf("re-encrypt secret %s: %w", name, err)
	}
	txn, err := secret.Extend(text, to)
	if err != nil {
		return err
	}
	return k.propose(ctx, txn)
}

// Replace commits a new value for a secret, sealed to the given recipients.
func (k *Secrets) Replace(ctx context.Context, secret secrets.Secret, text []byte, to []peer.ID) error {
	txn, err := secret.Replace(decisions.Txn{}, text, to)
	if err != nil {
		return err
	}
	return k.propose(ctx, txn)
}

// NewSecret returns a random token for Kubernetes.
func NewSecret() []byte {
	raw := make([]byte, secretBytes)
	_, _ = rand.Read(raw) // never fails (crypto/rand since Go 1.24)
	return []byte(hex.EncodeToString(raw))
}

func (k *Secrets) propose(ctx context.Context, txn decisions.Txn) error {
	_, err := k.Ledger.Propose(ctx, txn)
	if errors.Is(err, ledger.ErrConflict) {
		return nil // another coordinator committed first, and its secret applies
	}
	return err
}

// Open decrypts one of the site's secrets. It returns "" if the secret is not sealed to this node.
func (k *Secrets) Open(view decisions.View, name string) (string, error) {
	secret, err := secrets.Read(view, name)
	if err != nil || len(secret.Missing([]peer.ID{k.Identity.ID()})) > 0 {
		return "", err
	}
	text, err := secret.Open(k.Identity)
	if err != nil {
		return "", fmt.Errorf("decrypt secret %s: %w", name, err)
	}
	return string(text), nil
}

// AddSecret extends txn to replace the value of a secret.
func AddSecret(view decisions.View, txn decisions.Txn, name string, text []byte, to []peer.ID) (decisions.Txn, error) {
	secret, err := secrets.Read(view, name)
	if err != nil {
		return txn, err
	}
	return secret.Replace(txn, text, to)
}

// TokenRecipients returns all nodes of the site, masters first, including initial members that have not been seen since
// the bootstrap.
func TokenRecipients(view decisions.View) []peer.ID {
	all, members := ledger.Masters(view), site.MembersOf(view)
	slices.Sort(members)
	for _, id := range members {
		if !slices.Contains(all, id) {
			all = append(all, id)
		}
	}
	return all
}
