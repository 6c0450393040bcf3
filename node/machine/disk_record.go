package machine

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"reflect"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/upgrade/unlock"
)

// DiskRecord keeps among the decisions of the site what it takes to open this machine's disk. The other machines learn
// whom to help, and the owner gets the recovery key from any of them when this one does not start.
type DiskRecord struct {
	RecoveryKey string // the file, if the disk is encrypted
	// Identity is that of the disk's lock; the zero value while nobody has read one.
	Identity func() unlock.Identity
	Ledger   site.Proposer
}

// Run writes the record once, and again when the disk gets another key or lock. What it cannot read now stays as it is.
func (d *DiskRecord) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	record, _, err := roles.Read[roles.Disk](s.View, roles.DiskKey(s.Self))
	if err != nil {
		return nil, err
	}
	before := record.Value
	switch text, err := os.ReadFile(d.RecoveryKey); {
	case err == nil && len(text) <= roles.MaxRecoveryKey: // the site takes no longer one
		record.Value.RecoveryKey = string(text)
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return nil, err
	}
	if own := d.Identity(); own.Sign != nil {
		record.Value.Sign, record.Value.Seal = own.Sign, own.Seal
	}
	if reflect.DeepEqual(record.Value, before) {
		return nil, nil
	}
	_, err = site.Commit(ctx, d.Ledger, roles.DiskKey(s.Self), record, decisions.Txn{})
	return nil, err
}

// lockOf returns the identity of the lock of a node's disk. It fails its Check where there is none.
func lockOf(s *site.Snapshot, id roles.NodeID) unlock.Identity {
	disk := s.Disks[id]
	return unlock.Identity{Sign: disk.Sign, Seal: disk.Seal}
}

// WhoHasRecoveryKey says where the recovery key of this machine's disk is, for people.
func WhoHasRecoveryKey(s *site.Snapshot) string {
	if s.Disks[s.Self].RecoveryKey == "" || s.Alone() {
		return "on this machine alone, in /oem/muster-disk/recovery.age: keep a copy elsewhere"
	}
	return "on every machine of the site: muster node recovery-key " + roles.GivenName(s.View, s.Self)
}
