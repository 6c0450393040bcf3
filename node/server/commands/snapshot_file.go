package commands

import (
	"context"
	"fmt"
	"io"

	"filippo.io/age"
	"filippo.io/age/agessh"
	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/roles"
)

// ExportSnapshot takes a snapshot for a file on an admin's laptop. This node does not keep it.
func (c *Commands) ExportSnapshot(ctx context.Context, _ api.Empty) (api.Download, error) {
	s, err := c.requireDatastore("take a snapshot")
	if err != nil {
		return api.Download{}, err
	}
	// An unattended job would replace a good file with outdated data, or with that of another cluster.
	now := c.Distro.State()
	isChanging := s.State.Restore.InProgress() || s.State.RoleGenerations[s.Self].IsPending()
	if !now.Serving || now.CAHash != s.State.CAHash() || isChanging {
		return api.Download{}, fmt.Errorf("%w: %s does not serve the cluster now; run `muster why` for details",
			api.ErrRefused, c.NodeName(s.Self))
	}
	to, err := snapshotRecipients(s.View, c.ConfigReader.Applied().Stages().AdminKeys())
	if err != nil {
		return api.Download{}, err
	}
	snap := snapshot.Snapshot{Cluster: now.CAHash, K3s: now.Version, Reason: "exported from " + c.NodeName(s.Self)}
	file, err := snapshotStore.Export(ctx, snap, to, func(w io.Writer) error { return c.Cluster.SaveEtcd(ctx, w) })
	if err != nil {
		return api.Download{}, fmt.Errorf("take a snapshot: %w", err)
	}
	return api.Download{ReadCloser: file}, nil
}

// snapshotRecipients returns, by description, the keys of everyone who is root on the masters: the admins, and the
// owners of sshKeys. It omits ECDSA keys and keys on hardware tokens, which can only sign.
func snapshotRecipients(view roles.View, sshKeys []ssh.PublicKey) (map[string]age.Recipient, error) {
	keys := map[string]ssh.PublicKey{}
	for _, key := range sshKeys {
		keys["SSH key "+ssh.FingerprintSHA256(key)] = key
	}
	for _, id := range roles.Admins(view) {
		admin, err := site.PeerOf(id)
		if err != nil {
			return nil, err
		}
		public, err := identity.PublicKey(admin)
		if err != nil {
			return nil, err
		}
		user, _ := roles.LookupUser(view, id)
		if keys[fmt.Sprintf("admin %s (%s)", user.Name, id)], err = ssh.NewPublicKey(public); err != nil {
			return nil, err
		}
	}
	all := map[string]age.Recipient{}
	for description, key := range keys {
		if recipient, err := agessh.ParseRecipient(string(ssh.MarshalAuthorizedKey(key))); err == nil {
			all[description] = recipient
		}
	}
	return all, nil
}
