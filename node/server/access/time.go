package access

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// Time counts down how long the site answers its operators, while this node leads, and takes out whose time is
// over.
type Time struct {
	Ledger site.Proposer
	Event  func(kind, what, reason string)

	office  time.Time     // since when this node has led
	counted time.Duration // of the time since then
}

// Run decides once for each step that has passed, for all operators together.
func (o *Time) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if !o.office.Equal(s.Office) {
		o.office, o.counted = s.Office, 0
	}
	if s.Office.IsZero() {
		return nil, nil
	}
	steps := int((time.Since(s.Office) - o.counted) / roles.OperatorStep)
	if steps < 1 {
		return nil, nil
	}
	var txn decisions.Txn
	var over []string
	for _, e := range s.View.List(roles.PrefixOperator) {
		operator, err := roles.Decode[roles.Operator](e)
		if err != nil {
			return nil, err
		}
		txn = txn.If(e.Key, e.Index)
		if operator.Value.Left -= steps; operator.Value.Left < 1 {
			txn, over = txn.Delete(e.Key), append(over, operator.Value.Name)
			continue
		}
		value, err := operator.Encode()
		if err != nil {
			return nil, err
		}
		txn = txn.Set(e.Key, value)
	}
	if len(txn.Ops) > 0 {
		_, err := o.Ledger.Propose(ctx, txn)
		if errors.Is(err, ledger.ErrConflict) {
			return nil, nil // somebody was let in or taken out, which wakes this node again
		}
		if err != nil {
			return nil, fmt.Errorf("count down how long operators stay: %w", err)
		}
	}
	o.counted += time.Duration(steps) * roles.OperatorStep
	for _, name := range over {
		o.Event("operator", name+" is an operator no more", "the time that was given is over")
	}
	return nil, nil
}
