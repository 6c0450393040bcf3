package kubernetes

import (
	"context"
	"fmt"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/roles"
)

// publishCluster commits the CA hash of the cluster that this node initialised, and the admin kubeconfig, encrypted for
// the masters.
func (c *Controller) publishCluster(ctx context.Context, s *site.Snapshot, state k3s.State) error {
	epoch := s.State.Epoch
	isInit := epoch.Init == s.Self
	switch {
	case state.CAHash == "" || !state.Serving || !s.IsMaster():
		return nil
	case epoch.CAHash == "" && isInit:
		if !c.Policies.IsSettled() {
			return nil // workers join as soon as the hash is committed
		}
		return c.commitCAHash(ctx, s, state.CAHash)
	case state.CAHash != epoch.CAHash:
		return nil
	case !isInit && !c.Replica.IsCoordinator():
		// The coordinator also publishes, because the node that initialised the cluster may no longer be a master.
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
	return c.Secrets.Replace(ctx, shared, text, masters)
}

func (c *Controller) commitCAHash(ctx context.Context, s *site.Snapshot, hash string) error {
	record, _, err := roles.Read[roles.Epoch](s.View, roles.KeyEpoch)
	if err != nil {
		return err
	}
	if err := c.Distro.Sync(); err != nil {
		return err // the site is about to depend on this disk
	}
	record.Value.CAHash = hash
	committed, err := site.Commit(ctx, c.Ledger, roles.KeyEpoch, record, decisions.Txn{})
	if err != nil {
		return fmt.Errorf("commit the cluster's CA: %w", err)
	}
	if committed { // otherwise it was superseded or already done, which the next run detects
		c.Event("kubernetes", "this node initialised the Kubernetes cluster",
			fmt.Sprintf("cluster epoch %d, CA hash %.12s", s.State.Epoch.N, hash))
	}
	return nil
}
