package kubernetes

import (
	"context"
	"fmt"

	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/roles"
)

// announce tells the site what came to be here: the CA of the cluster that this node initialised, and the admin
// kubeconfig, sealed to the masters.
func (k *Kubernetes) announce(ctx context.Context, s *site.Snapshot, now k3s.State) error {
	epoch := s.State.Epoch
	init := epoch.Init == s.Self
	switch {
	case now.CAHash == "" || !now.Serving || !s.State.Roles[s.Self].IsMaster():
		return nil
	case epoch.CAHash == "" && init:
		return k.announceCA(ctx, s, now.CAHash)
	case now.CAHash != epoch.CAHash:
		return nil
	case !init && !k.Ledger.IsCoordinator():
		// The init master may be a master no more: then whoever coordinates shares.
		return nil
	}
	masters, err := site.PeersOf(s.State.Masters())
	if err != nil {
		return err
	}
	shared, err := secrets.Read(s.View, roles.SecretKubeconfig)
	if err != nil || len(shared.Missing(masters)) == 0 {
		return err
	}
	text, err := k3s.AdminKubeconfig()
	if err != nil {
		return err
	}
	return k.Secrets.Replace(ctx, shared, text, masters)
}

func (k *Kubernetes) announceCA(ctx context.Context, s *site.Snapshot, hash string) error {
	record, _, err := roles.Read[roles.Epoch](s.View, roles.KeyEpoch)
	if err != nil {
		return err
	}
	if err := k.Distro.Flush(); err != nil {
		return err // the site will count on this disk
	}
	record.Value.CAHash = hash
	committed, err := site.Commit(ctx, k.Ledger, roles.KeyEpoch, record, decisions.Txn{})
	if err != nil {
		return fmt.Errorf("commit the cluster's CA: %w", err)
	}
	if committed { // else it was superseded, or done: the next look tells which
		k.Event("kubernetes", "cluster initialised", fmt.Sprintf("epoch %d, CA %.12s", s.State.Epoch.N, hash))
	}
	return nil
}
