package ledger

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/replica"
)

// The follower stream. The client sends one followRequest; the server answers with blocks: a kind, and what that kind
// says. It begins with a status, sends what the client's copy lacks, and then whatever is committed, at once. In
// silence it sends a status every KeepaliveInterval.
const (
	blockStatus   = 1 // JSON followStatus
	blockCommands = 2 // commands, each with its place in history
	blockState    = 3 // a snapshot of the whole state
)

type followRequest struct {
	Version int    `json:"version"`
	Site    Site   `json:"site"`
	Index   uint64 `json:"index"` // of the client's copy
	// Probe asks for the status alone, with the chain since Site and Index.
	Probe bool `json:"probe,omitempty"`
}

// followStatus is what a server knows besides decisions.
type followStatus struct {
	Version     int    `json:"version"`
	Site        Site   `json:"site"`
	Refused     string `json:"refused,omitempty"` // why nothing will follow
	Index       uint64 `json:"index"`
	Coordinator string `json:"coordinator,omitempty"`
	// Voter: the server hears of every decision. One that is a follower itself sends what it has and ends the stream: two
	// followers that followed each other would both believe to be up to date.
	Voter bool `json:"voter"`
	// Chain is set in the answer to a probe.
	Chain chain `json:"chain,omitzero"`
}

const (
	// maxStatusBlockSize holds the longest chain.
	maxStatusBlockSize = 256 << 10
	// maxStatusObjects and maxStatusValues hold it too. Without them a status of "{}," decodes to 50 times its size.
	maxStatusObjects = 4 * (maxPromotions + maxRecoveries)
	maxStatusValues  = 4096
	// maxBlockSize holds the largest block, a snapshot, and its kind.
	maxBlockSize = max(decisions.MaxSnapshotSize, maxStatusBlockSize) + 1
	// commandBlockSize bounds one block of commands, in bytes before the last.
	commandBlockSize = 256 << 10
)

// block is a decoded part of the stream: one of the three is set.
type block struct {
	status   *followStatus
	commands []replica.Command
	state    []byte
}

func encodeStatus(s followStatus) ([]byte, error) {
	b, err := json.Marshal(s)
	return append([]byte{blockStatus}, b...), err
}

func encodeCommands(batch []replica.Command) []byte {
	return replica.AppendCommands([]byte{blockCommands}, batch...)
}

func decodeBlock(b []byte) (block, error) {
	if len(b) == 0 {
		return block{}, wire.ErrShort
	}
	kind, body := b[0], b[1:]
	switch kind {
	case blockStatus:
		var s followStatus
		if len(body) > maxStatusBlockSize {
			return block{}, fmt.Errorf("status of %d bytes, more than %d", len(body), maxStatusBlockSize)
		}
		if bytes.Count(body, []byte("{")) > maxStatusObjects || bytes.Count(body, []byte(",")) > maxStatusValues {
			return block{}, errors.New("status with more values than the longest chain has")
		}
		if err := json.Unmarshal(sanitize.JSON(body, sanitize.Line), &s); err != nil {
			return block{}, err
		}
		return block{status: &s}, nil
	case blockCommands:
		batch, err := replica.DecodeCommands(body)
		if err != nil {
			return block{}, err
		}
		if len(batch) == 0 {
			return block{}, errors.New("a block of no commands")
		}
		return block{commands: batch}, nil
	case blockState:
		return block{state: body}, nil
	}
	return block{}, fmt.Errorf("unknown kind of block %d", kind)
}
