package operator

import (
	"context"
	"fmt"
	"strings"

	"github.com/muster-edge/muster/node/api"
	"github.com/muster-edge/muster/roles"
)

// RecoveryKey returns the key of a node's encrypted disk, as the node wrote it down. The node may be gone from the site.
// Where several had the name, it is that of the last one.
func (o *Commands) RecoveryKey(_ context.Context, node string) (api.RecoveryKey, error) {
	s, err := o.Now()
	if err != nil {
		return api.RecoveryKey{}, err
	}
	var said api.RecoveryKey
	var newest uint64
	for _, e := range s.View.List(roles.PrefixDisk) {
		id := e.Node()
		record, err := roles.Decode[roles.Disk](e)
		if err != nil || record.Value.RecoveryKey == "" || string(id) != node && !strings.EqualFold(lastName(s.View, id), node) {
			continue
		}
		if newest > 0 {
			said.Others++
		}
		if e.Index > newest {
			newest = e.Index
			said.ID, said.Key = string(id), record.Value.RecoveryKey
		}
	}
	if newest == 0 {
		return said, api.Misused(fmt.Errorf("the site has no recovery key of a node %q: its disk is not encrypted, or it never was a member; "+
			"`muster ledger get %s` lists the IDs of those that it has", node, roles.PrefixDisk))
	}
	return said, nil
}

// lastName is what the site calls a node, or called it when it was removed or revoked.
func lastName(v roles.View, id roles.NodeID) string {
	if revoked, there, err := roles.Read[roles.Revoked](v, roles.RevokedKey(id)); err == nil && there && revoked.Value.Hostname != "" {
		return revoked.Value.Hostname
	}
	return roles.GivenName(v, id)
}
