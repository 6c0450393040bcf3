package commands

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"time"

	"filippo.io/age"
	"filippo.io/age/agessh"
	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/k3s/snapshot/archive"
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

// ImportSnapshot stores the snapshot of a file that an admin has decrypted.
func (c *Commands) ImportSnapshot(_ context.Context, file api.Upload) (api.Snapshot, error) {
	s, err := c.requireDatastore("restore a snapshot")
	if err != nil {
		return api.Snapshot{}, err
	}
	r, err := archive.NewReader(file)
	if err != nil {
		return api.Snapshot{}, api.UsageError(fmt.Errorf("import the snapshot: %w", err))
	}
	defer r.Close()
	snap, err := snapshotStore.Unpack(r)
	if err != nil {
		return api.Snapshot{}, fmt.Errorf("import the snapshot: %w", err)
	}
	return toAPISnapshot(snap, c.NodeName(s.Self)), nil
}

// isOtherCluster reports whether a snapshot is known not to be from the site's cluster.
func isOtherCluster(s *site.Snapshot, snap snapshot.Snapshot) bool {
	return snap.Cluster != "" && snap.Cluster != s.State.CAHash()
}

// withOtherCluster makes a restore adopt the cluster of a stored snapshot.
func withOtherCluster(r roles.Restore, snap snapshot.Snapshot) (roles.Restore, error) {
	_, err := snapshotStore.ServerToken(snap)
	if errors.Is(err, snapshot.ErrNoToken) {
		err = fmt.Errorf("%w: %w", api.ErrRefused, err)
	}
	if err != nil {
		return r, err
	}
	seed := make([]byte, ed25519.SeedSize)
	_, _ = rand.Read(seed) // never fails
	unused, err := identity.FromSeed(seed)
	if err != nil {
		return r, err
	}
	r.CAHash = snap.Cluster
	r.FormerNodes = site.NodeID(unused.ID())
	return r, nil
}

// otherClusterEffects describes the consequences of restoring another cluster's snapshot.
func otherClusterEffects(snap snapshot.Snapshot) []string {
	return []string{
		fmt.Sprintf("The snapshot is from another cluster, as of %s. It replaces all Kubernetes objects of this site, and "+
			"the cluster's CA and K3s token. The current state is saved as a snapshot on this node.",
			snap.Taken.Local().Format(time.DateTime)),
		"The Kubernetes credentials of that cluster work again, including those on the disks of its machines. " +
			"The current ones stop working. Muster's users, nodes and keys do not change.",
		"All pods stop, and the Kubernetes API is unavailable for a few minutes. The nodes of this site replace " +
			"the snapshot's Nodes.",
		"Volumes are not included. A local volume is used again if a node with the same name has its files, as on " +
			"a data disk. Otherwise its pods wait until you give it up, as `muster why` then describes.",
	}
}
