package settings

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/staging"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/upgrade/image"
)

// Controller commits a new site's settings and a policy that has waited for the window, verifies a new virtual IP,
// and gives each node the site's signing keys.
type Controller struct {
	controller.Env

	// Config is this node's configuration. It counts only on the founder that coordinates first.
	Config *config.Config
	// FormerUsers were removed before this machine was reset. They stay removed in a site that it founds.
	FormerUsers []roles.NodeID
	// KeysFile is the path of [staging.SiteKeysFile].
	KeysFile string
	Cluster  APIProber

	savedIndex uint64 // of the record whose keys are in KeysFile
}

// Reconcile implements [controller.Reconciler].
func (c *Controller) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	index := s.View.IndexOf(roles.KeySettings)
	if index == 0 && s.IsCoordinator() && slices.Contains(s.State.FoundingMasters, s.Self) {
		return controller.Result{}, c.initialize(ctx, s)
	}
	if index != c.savedIndex {
		if err := c.saveKeys(s.Settings.TrustedKeys()); err != nil {
			return controller.Result{}, fmt.Errorf("save the site's signing keys: %w", err)
		}
		c.savedIndex = index
	}
	if s.IsCoordinator() && len(s.Settings.PendingPolicy) > 0 {
		return controller.Result{}, c.commitPendingPolicy(ctx, s)
	}
	return c.verifyVIP(ctx, s)
}

func (c *Controller) commitPendingPolicy(ctx context.Context, s *site.Snapshot) error {
	if now := s.Rollout(time.Now()); !now.Deferral().IsZero() {
		return nil
	}
	record, _, err := roles.Read[roles.Settings](s.View, roles.KeySettings)
	if err != nil {
		return err
	}
	txn, err := member.PolicyTxn(s.View, s.Settings.PendingPolicy)
	if err != nil {
		return fmt.Errorf("apply the deferred policy: %w", err)
	}
	record.Value.PendingPolicy = nil
	committed, err := site.Commit(ctx, c.Ledger, roles.KeySettings, record, txn)
	if committed {
		c.Event("configuration", "the deferred change of the masters or the virtual IP begins", "")
	}
	return err
}

// initialize commits the settings even if the keys cannot be read, so that an admin can connect and correct them. Until
// then each node uses its own cosign-key, and so accepts no image.
func (c *Controller) initialize(ctx context.Context, s *site.Snapshot) error {
	upgrade := c.Config.Upgrade
	keys, off, keysErr := staging.SigningKeys(c.Config)
	// Values that cannot be stored keep their ID, so that the application is not installed without them.
	values, txn, valuesErr := member.AddValues(s.View, decisions.Txn{}, c.Config.Applications.Values)
	users, warnings := listedUsers(s.View, c.Config.P2P.Users)
	for _, warning := range warnings {
		c.Event("user", warning, "")
	}
	tombstone, err := roles.EncodeRecord(roles.FormerUser{})
	if err != nil {
		return err
	}
	for _, id := range c.FormerUsers {
		if _, isListed := users[id]; isListed {
			delete(users, id)
			txn = txn.Set(roles.FormerUserKey(id), tombstone)
		}
	}
	if txn, err = users.AddTo(s.View, txn); err != nil {
		return err
	}
	_, err = site.Commit(ctx, c.Ledger, roles.KeySettings, roles.Record[roles.Settings]{Value: roles.Settings{
		Window: upgrade.Window, Release: upgrade.Release, Follow: upgrade.Follow, DrainTimeout: upgrade.DrainTimeout,
		Strategy: upgrade.Strategy, Gates: upgrade.Gates, SigningKeys: keys, Unverified: off, Values: values,
		CreatedAt: time.Now().UTC().Truncate(time.Second),
		Nodes:     c.Config.Nodes,
	}}, txn)
	return errors.Join(keysErr, valuesErr, err)
}

func (c *Controller) saveKeys(keys []string) error {
	saved, err := os.ReadFile(c.KeysFile)
	switch joined := image.JoinKeys(keys); {
	case errors.Is(err, fs.ErrNotExist) && len(keys) == 0:
		return nil
	case len(keys) == 0:
		return os.Remove(c.KeysFile)
	case !bytes.Equal(saved, joined):
		return durable.WriteFile(c.KeysFile, joined, 0o644)
	}
	return nil
}
