package ledger

import (
	"errors"
	"fmt"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
)

var (
	// ErrNoLedger is returned by Open when the directory holds no ledger.
	ErrNoLedger = errors.New("no ledger found")

	// ErrConflict means that a comparison failed and nothing was changed. Read the state again before retrying.
	ErrConflict = errors.New("conflict")

	// ErrRefused means that the author is not authorized or a record is invalid. Retrying unchanged will not help. The
	// concrete error is a *RefusedError.
	ErrRefused = errors.New("refused")

	// ErrPending means that the site admits the joining node only after an admin's approval. Retry until then.
	ErrPending = errors.New("the machine needs an admin's approval")

	// ErrNoQuorum means that no coordinator confirmed the proposal in time. The transaction may still commit, so read
	// before retrying.
	ErrNoQuorum = errors.New("no quorum")

	// ErrClosed is returned by every call on a closed ledger.
	ErrClosed = errors.New("ledger is closed")
)

// RefusedError holds the human-readable reason why a proposal or an enrolment was refused.
type RefusedError struct{ Reason string }

func (e *RefusedError) Error() string { return "refused: " + e.Reason }

// Is makes errors.Is(err, ErrRefused) true.
func (e *RefusedError) Is(target error) bool { return target == ErrRefused }

// DivergedError means that this node's replica has an entry that the quorum has forgotten.
type DivergedError struct {
	Coordinator peer.ID
	Index       uint64 // of the replica
}

func (e *DivergedError) Error() string {
	return fmt.Sprintf("the coordinator lacks entry %d, which was committed", e.Index)
}

// BusyError means that a member is enrolling too many other nodes. Ask no member again before RetryAfter has passed.
type BusyError struct{ RetryAfter time.Duration }

func (*BusyError) Error() string { return "the site is busy admitting other machines" }

func refusedf(format string, args ...any) error {
	return &RefusedError{Reason: fmt.Sprintf(format, args...)}
}
