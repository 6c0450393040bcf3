package site

import (
	"context"
	"errors"
	"fmt"

	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// Proposer makes decisions; *ledger.Ledger is one.
type Proposer interface {
	Propose(ctx context.Context, t decisions.Txn) (uint64, error)
}

// Commit writes a record if nobody else has since it was read, and if what else is compared holds. It is not committed
// when somebody was faster, whose change wakes the caller.
func Commit[T any](
	ctx context.Context, l Proposer, key string, record roles.Record[T], compared decisions.Txn,
) (committed bool, err error) {
	value, err := record.Encode()
	if err != nil {
		return false, err
	}
	_, err = l.Propose(ctx, compared.If(key, record.Index).Set(key, value))
	if errors.Is(err, ledger.ErrConflict) {
		return false, nil
	}
	return err == nil, err
}

// IfUnchanged compares that these records are what they are in view.
func IfUnchanged(view decisions.View, keys ...string) (txn decisions.Txn) {
	for _, key := range keys {
		txn = txn.If(key, view.IndexOf(key))
	}
	return txn
}

// LedgerReader reads decisions, after a majority was asked for the last one if need be; *ledger.Ledger is one.
type LedgerReader interface {
	View() decisions.View
	Sync(ctx context.Context) error
}

// UnchangedCheck asks a majority whether a record is still the one in view: an executor that was frozen since then acts for
// nobody (history S14).
func UnchangedCheck(l LedgerReader, view decisions.View, key string) func(context.Context) error {
	return func(ctx context.Context) error {
		if err := l.Sync(ctx); err != nil {
			return err
		}
		if now := l.View().IndexOf(key); now != view.IndexOf(key) {
			return fmt.Errorf("%w: %s was decided anew meanwhile", ledger.ErrConflict, key)
		}
		return nil
	}
}
