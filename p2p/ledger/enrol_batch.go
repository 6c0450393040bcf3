package ledger

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/ledger/decisions"
)

// maxEnrolBatch is how many nodes one decision lets in: so many records fit a transaction, each of up to
// twice roles.MaxJoinRequestSize.
const maxEnrolBatch = 32

// enrolBatcher gathers the records of nodes that come while others are being let in. So a hundred machines that were
// switched on together cost a few decisions, each of which wakes everybody.
type enrolBatcher struct {
	tasks         *taskGroup
	propose       func(context.Context, decisions.Txn) (uint64, error)
	isCoordinator func() bool

	mu      sync.Mutex
	pending []*batchItem
	running bool
}

type batchItem struct {
	node   peer.ID
	txn    decisions.Txn
	result chan batchResult
}

type batchResult struct {
	index uint64
	err   error
}

// submit commits the records of one node's enrolment, on the coordinator. Errors as [Ledger.Propose]'s.
func (b *enrolBatcher) submit(ctx context.Context, node peer.ID, txn decisions.Txn) (uint64, error) {
	item := &batchItem{node: node, txn: txn, result: make(chan batchResult, 1)}
	b.mu.Lock()
	b.pending = append(b.pending, item)
	first := !b.running
	b.running = true
	b.mu.Unlock()
	if first && !b.tasks.Go(b.commitPending) {
		return 0, ErrClosed
	}
	select {
	case res := <-item.result:
		return res.index, res.err
	case <-ctx.Done():
		return 0, fmt.Errorf("let in: %w (the coordinator is busy)", ErrNoQuorum)
	case <-b.tasks.Ctx.Done():
		return 0, ErrClosed
	}
}

func (b *enrolBatcher) commitPending() {
	for {
		b.mu.Lock()
		next, rest := nextBatch(b.pending)
		b.pending = rest
		b.running = len(next) > 0
		b.mu.Unlock()
		if len(next) == 0 {
			return
		}
		b.commitBatch(next)
	}
}

// nextBatch takes those that fit one transaction, which changes no key twice: who asked again waits for the answer
// to its first request.
func nextBatch(pending []*batchItem) (next, rest []*batchItem) {
	seen := make(map[peer.ID]bool)
	for _, b := range pending {
		if len(next) == maxEnrolBatch || seen[b.node] {
			rest = append(rest, b)
			continue
		}
		seen[b.node] = true
		next = append(next, b)
	}
	return next, rest
}

func (b *enrolBatcher) commitBatch(batch []*batchItem) {
	var txn decisions.Txn
	for _, item := range batch {
		txn.Compare = append(txn.Compare, item.txn.Compare...)
		txn.Ops = append(txn.Ops, item.txn.Ops...)
	}
	index, err := b.propose(b.tasks.Ctx, txn)
	rejected := errors.Is(err, ErrConflict) || errors.Is(err, ErrRefused)
	if half := len(batch) / 2; half > 0 && rejected && b.isCoordinator() { // one of them, of the others
		b.commitBatch(batch[:half])
		b.commitBatch(batch[half:])
		return
	}
	for _, item := range batch {
		item.result <- batchResult{index, err}
	}
}
