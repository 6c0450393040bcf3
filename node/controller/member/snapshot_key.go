package member

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/roles"
)

// SnapshotKey returns the key with which to seal a new backup. It returns "" while the key is not sealed to this node,
// and while a former admin knows it.
func (k *Secrets) SnapshotKey(view decisions.View) (string, error) {
	record, _, err := roles.Read[roles.SnapshotKey](view, roles.KeySnapshotKey)
	if err != nil || record.Value.IsExposed(view) {
		return "", err
	}
	return k.Open(view, roles.SecretSnapshotKey)
}

// reconcileSnapshotKey maintains the snapshot key from the time when the site first needs one. That includes sealing it
// to masters that join later, because any of them may become the only one.
func (k *Secrets) reconcileSnapshotKey(
	ctx context.Context, s *site.Snapshot, masters []peer.ID,
) (condition.List, error) {
	record, exists, err := roles.Read[roles.SnapshotKey](s.View, roles.KeySnapshotKey)
	inUse := site.NeedsDatastoreBackup(s.State, s.Health(time.Now()))
	if err != nil || (!exists && !inUse) {
		return nil, err
	}
	var warnings condition.List
	if inUse && record.Value.Unsaved {
		warnings = condition.SnapshotKeyUnsaved.New().List()
	}
	return warnings, k.ensureSnapshotKey(ctx, s.View, record, masters)
}

// ensureSnapshotKey creates the snapshot key, seals it to new masters and admins, and replaces it after one of its
// readers has ceased to be an admin, whatever the cause.
func (k *Secrets) ensureSnapshotKey(
	ctx context.Context, view decisions.View, record roles.Record[roles.SnapshotKey], masters []peer.ID,
) error {
	secret, err := secrets.Read(view, roles.SecretSnapshotKey)
	if err != nil {
		return err
	}
	admins := roles.Admins(view)
	readers, err := site.PeersOf(admins)
	if err != nil {
		return err
	}
	readers = slices.Compact(slices.Sorted(slices.Values(append(readers, masters...))))
	needsNewKey := !secret.Exists() || record.Value.IsExposed(view)
	if !needsNewKey && len(secret.Missing(readers)) == 0 {
		return nil
	}
	var key string
	if secret.Exists() {
		text, err := secret.Open(k.Identity)
		if err != nil {
			return fmt.Errorf("re-encrypt secret %s: %w", roles.SecretSnapshotKey, err)
		}
		key = string(text)
	}
	if needsNewKey {
		if key, err = snapshot.NewKey(key); err != nil {
			return err
		}
		record.Value.Unsaved = record.Index > 0 // the site's first key makes no saved one obsolete
	}
	record.Value.Admins = admins
	value, err := record.Encode()
	if err != nil {
		return err
	}
	txn := site.IfUnchanged(view, roles.KeySnapshotKey).Set(roles.KeySnapshotKey, value)
	if txn, err = secret.Replace(txn, []byte(key), readers); err != nil {
		return err
	}
	return k.propose(ctx, txn)
}
