package commands

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

// RecoveryKey returns the key of a node's encrypted disk, as the node registered it. The node may have left the site. A
// name that several nodes have had is refused, because any new node can take the name of a former one.
func (c *Commands) RecoveryKey(_ context.Context, node string) (api.RecoveryKey, error) {
	s, err := c.Watch.Snapshot()
	if err != nil {
		return api.RecoveryKey{}, err
	}
	keys := map[roles.NodeID]string{}
	var matches []roles.NodeID
	for id, disk := range roles.All[roles.Disk](s.View, roles.PrefixDisk) {
		if disk.RecoveryKey == "" {
			continue
		}
		keys[id] = disk.RecoveryKey
		if strings.EqualFold(lastKnownName(s.View, id), node) {
			matches = append(matches, id)
		}
	}
	// A node could choose a hostname that equals another node's ID.
	if id := roles.NodeID(node); isKnown(s.View, id) {
		matches = []roles.NodeID{id}
	}
	switch {
	case len(matches) > 1:
		return api.RecoveryKey{}, api.UsageError(fmt.Errorf(
			"%d nodes have had the name %q. Run the command with one of their IDs: %s",
			len(matches), node, formatMembership(s.View, matches)))
	case len(matches) == 0 || keys[matches[0]] == "":
		return api.RecoveryKey{}, api.UsageError(fmt.Errorf(
			"the site has no recovery key for node %q. Its disk is not encrypted, or it was never a member. "+
				"Run `muster site ledger %s` to list the nodes that have one", node, roles.PrefixDisk))
	}
	found := api.RecoveryKey{ID: string(matches[0]), Key: keys[matches[0]]}
	for id, key := range keys {
		// age ignores white space around its armor.
		if id != matches[0] && strings.TrimSpace(key) == strings.TrimSpace(found.Key) {
			found.SharedWith = append(found.SharedWith, string(id))
		}
	}
	slices.Sort(found.SharedWith)
	return found, nil
}

// isKnown reports whether id is that of a current or former member.
func isKnown(v roles.View, id roles.NodeID) bool {
	return roles.IsMember(v, id) || roles.HasLeft(v, id)
}

// formatMembership lists nodes as "ID (member), ID (removed)".
func formatMembership(v roles.View, ids []roles.NodeID) string {
	var all []string
	for _, id := range ids {
		state := "member"
		switch {
		case roles.IsRevoked(v, id):
			state = "revoked"
		case roles.IsRemoved(v, id):
			state = "removed"
		}
		all = append(all, fmt.Sprintf("%s (%s)", id, state))
	}
	return strings.Join(all, ", ")
}

// lastKnownName returns a node's name in the site, or its name at the time of its removal or revocation.
func lastKnownName(v roles.View, id roles.NodeID) string {
	if revoked, exists, err := roles.Read[roles.Revoked](v, roles.RevokedKey(id)); err == nil && exists && revoked.Value.Hostname != "" {
		return revoked.Value.Hostname
	}
	return roles.AssignedName(v, id)
}
