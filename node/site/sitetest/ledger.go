package sitetest

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// Ledger is a fake ledger with one voter. It immediately commits every transaction whose comparisons hold, without
// authorization.
type Ledger struct {
	voter peer.ID

	mu   sync.Mutex
	view decisions.View
	// NoQuorum simulates the loss of quorum: there is no coordinator, and proposals fail.
	NoQuorum bool
}

// NewLedger returns a ledger that starts with view.
func NewLedger(voter peer.ID, view decisions.View) *Ledger { return &Ledger{voter: voter, view: view} }

func (l *Ledger) View() decisions.View {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.view
}

func (l *Ledger) Propose(_ context.Context, t decisions.Txn) (uint64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.NoQuorum {
		return 0, ledger.ErrNoQuorum
	}
	for _, c := range t.Compare {
		if l.view.IndexOf(c.Key) != c.Index {
			return 0, ledger.ErrConflict
		}
	}
	all := map[string]roles.Entry{}
	for _, e := range l.view.List("") {
		all[e.Key] = e
	}
	next := l.view.Index() + 1
	for _, op := range t.Ops {
		if delete(all, op.Key); !op.Delete {
			all[op.Key] = roles.Entry{Key: op.Key, Value: op.Value, Index: next}
		}
	}
	l.view = decisions.NewView(next, slices.Collect(maps.Values(all))...)
	return next, nil
}

func (l *Ledger) Sync(context.Context) error { return nil }

func (l *Ledger) IsCoordinator() bool { return !l.NoQuorum }

func (l *Ledger) IsLeader() bool { return !l.NoQuorum }

func (l *Ledger) Coordinator() (peer.ID, bool) { return l.voter, !l.NoQuorum }

func (l *Ledger) Voters() []peer.ID { return []peer.ID{l.voter} }

func (l *Ledger) Site() ledger.Site { return ledger.Site{ID: "5a17e"} }

func (l *Ledger) Status() ledger.Status {
	return ledger.Status{Site: l.Site(), Voter: true, Voters: l.Voters(), HasQuorum: !l.NoQuorum, Index: l.View().Index()}
}

func (l *Ledger) TransferLeadership(context.Context, peer.ID) error { return nil }
