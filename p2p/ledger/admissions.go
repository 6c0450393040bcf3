package ledger

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/ledger/decisions"
)

// maxTogether is how many nodes one decision lets in: so many records fit a transaction, each of up to
// twice roles.MaxRequest.
const maxTogether = 32

// admissions gathers the records of nodes that come while others are being let in. So a hundred machines that were
// switched on together cost a few decisions, each of which wakes everybody.
type admissions struct {
	work        *work
	propose     func(context.Context, decisions.Txn) (uint64, error)
	coordinates func() bool

	mu      sync.Mutex
	waiting []*admission
	busy    bool
}

type admission struct {
	node    peer.ID
	txn     decisions.Txn
	decided chan admitted
}

type admitted struct {
	index uint64
	err   error
}

// letIn commits the records of one node's enrolment, on the coordinator. Errors as [Ledger.Propose]'s.
func (a *admissions) letIn(ctx context.Context, node peer.ID, txn decisions.Txn) (uint64, error) {
	one := &admission{node: node, txn: txn, decided: make(chan admitted, 1)}
	a.mu.Lock()
	a.waiting = append(a.waiting, one)
	first := !a.busy
	a.busy = true
	a.mu.Unlock()
	if first && !a.work.Go(a.admitWaiting) {
		return 0, ErrClosed
	}
	select {
	case d := <-one.decided:
		return d.index, d.err
	case <-ctx.Done():
		return 0, fmt.Errorf("let in: %w (the coordinator is busy)", ErrNoQuorum)
	case <-a.work.Ctx.Done():
		return 0, ErrClosed
	}
}

func (a *admissions) admitWaiting() {
	for {
		a.mu.Lock()
		next, rest := nextAdmissions(a.waiting)
		a.waiting = rest
		a.busy = len(next) > 0
		a.mu.Unlock()
		if len(next) == 0 {
			return
		}
		a.admitTogether(next)
	}
}

// nextAdmissions takes those that fit one transaction, which changes no key twice: who asked again waits for the answer
// to its first request.
func nextAdmissions(waiting []*admission) (next, rest []*admission) {
	taken := make(map[peer.ID]bool)
	for _, a := range waiting {
		if len(next) == maxTogether || taken[a.node] {
			rest = append(rest, a)
			continue
		}
		taken[a.node] = true
		next = append(next, a)
	}
	return next, rest
}

func (a *admissions) admitTogether(all []*admission) {
	var txn decisions.Txn
	for _, one := range all {
		txn.Compare = append(txn.Compare, one.txn.Compare...)
		txn.Ops = append(txn.Ops, one.txn.Ops...)
	}
	index, err := a.propose(a.work.Ctx, txn)
	inTheWay := errors.Is(err, ErrConflict) || errors.Is(err, ErrRefused)
	if half := len(all) / 2; half > 0 && inTheWay && a.coordinates() { // one of them, of the others
		a.admitTogether(all[:half])
		a.admitTogether(all[half:])
		return
	}
	for _, one := range all {
		one.decided <- admitted{index, err}
	}
}
