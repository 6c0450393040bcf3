package ledger

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/roles"
)

// ErrNotRecovered is returned by [Ledger.Confirm] if the ledger is still in its original generation.
var ErrNotRecovered = errors.New("no ledger recovery to confirm on this node")

func confirmationKey(generation uint64) string {
	return roles.PrefixConfirmation + strconv.FormatUint(generations.Number(generation), 10)
}

// confirmations returns the signatures that v holds for a generation, in the binary SSHSIG format.
func confirmations(v decisions.View, generation uint64) [][]byte {
	record, _, _ := roles.Read[roles.Confirmation](v, confirmationKey(generation)) // checked when it was proposed
	return record.Value.Signatures
}

// trustedKeys returns the keys that can confirm a recovery for this node: those of the admins in its own copy, and the
// SSH keys in its own configuration. Both kinds can be revoked.
func (l *local) trustedKeys() []ssh.PublicKey {
	var keys []ssh.PublicKey
	if l.cfg.SSHKeys != nil {
		keys = slices.Clone(l.cfg.SSHKeys()) // the list may be cached, and concurrent callers append to it
	}
	for _, id := range roles.Admins(l.View()) {
		if key, err := sshKeyOf(id); err == nil {
			keys = append(keys, key)
		}
	}
	return keys
}

func sshKeyOf(id roles.NodeID) (ssh.PublicKey, error) {
	node, err := peer.Decode(string(id))
	if err != nil {
		return nil, err
	}
	key, err := identity.PublicKey(node)
	if err != nil {
		return nil, err
	}
	return ssh.NewPublicKey(key)
}

// isConfirmedBy reports whether one of the keys has signed the recovery.
func (r confirmedRecovery) isConfirmedBy(keys []ssh.PublicKey) bool {
	signatures := r.Confirmations[:min(len(r.Confirmations), roles.MaxConfirmations)]
	return slices.ContainsFunc(signatures, func(s []byte) bool { return r.Statement().Verify(s, keys) == nil })
}

// Confirm stores a signature of the [Recovery.Statement] of this generation, in the binary SSHSIG format. Nodes of older
// generations fetch it and verify it themselves. Only a master may call it.
//
// Errors: ErrNotRecovered; ErrRefused for a signature that the nodes of the previous generation would not accept; those of
// [Ledger.Propose].
func (l *Ledger) Confirm(ctx context.Context, signature []byte) error {
	view := l.View()
	recovery, recovered := LastRecovery(view)
	if !recovered {
		return fmt.Errorf("confirm the recovery: %w", ErrNotRecovered)
	}
	if err := recovery.Statement().Verify(signature, l.trustedKeys()); err != nil {
		return fmt.Errorf("confirm the recovery: %w", &RefusedError{Reason: err.Error()})
	}
	key := confirmationKey(recovery.Generation)
	record, _, err := roles.Read[roles.Confirmation](view, key)
	if err != nil {
		return err
	}
	all := slices.DeleteFunc(record.Value.Signatures, func(s []byte) bool { return slices.Equal(s, signature) })
	record.Value.Signatures = append(all[max(0, len(all)+1-roles.MaxConfirmations):], signature)
	value, err := record.Encode()
	if err != nil {
		return err
	}
	_, err = l.Propose(ctx, decisions.Txn{}.If(key, record.Index).Set(key, value))
	return err
}
