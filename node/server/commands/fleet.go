package commands

import (
	"context"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// SetFleet stores the record of `muster fleet apply`, and changes no setting.
func (c *Commands) SetFleet(ctx context.Context, next roles.Fleet) (api.Empty, error) {
	s, err := c.requireMaster("record the state of the fleet")
	if err != nil {
		return nil, err
	}
	txn, err := withFleet(ctx, s, decisions.Txn{}, next)
	if err != nil {
		return nil, err
	}
	return nil, c.propose(ctx, txn)
}

// withFleet extends txn to store the record of `muster fleet apply`.
func withFleet(ctx context.Context, s *site.Snapshot, txn decisions.Txn, next roles.Fleet) (decisions.Txn, error) {
	record, _, err := roles.Read[roles.Fleet](s.View, roles.KeyFleet)
	if err != nil {
		return txn, err
	}
	if record.Value, err = record.Value.Update(next, authorOf(ctx)); err != nil {
		return txn, err
	}
	return withRecord(txn, roles.KeyFleet, record)
}

// hasFleetRecord reports whether `muster fleet apply` has ever been run for the site.
func hasFleetRecord(s *site.Snapshot) bool {
	_, found, err := roles.Read[roles.Fleet](s.View, roles.KeyFleet)
	return found || err != nil
}
