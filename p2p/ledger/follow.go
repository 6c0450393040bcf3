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

// Block kinds of the follower stream. The client sends one followRequest, and the server responds with blocks, each a
// kind byte and a payload. It sends a status, then the data that the client's replica lacks, then each command as it
// commits. When idle, it sends a status every KeepaliveInterval.
const (
	blockStatus   = 1 // JSON followStatus
	blockCommands = 2 // commands with their log positions
	blockState    = 3 // a snapshot of the whole state
)

type followRequest struct {
	Version int    `json:"version"`
	Site    Site   `json:"site"`
	Index   uint64 `json:"index"` // of the client's replica
	// Probe requests only the server's status, including its chain of promotions and recoveries since Site and Index.
	Probe bool `json:"probe,omitempty"`
}

// followStatus describes the server of a follower stream.
type followStatus struct {
	Version     int    `json:"version"`
	Site        Site   `json:"site"`
	Refused     string `json:"refused,omitempty"` // why the request was refused
	Index       uint64 `json:"index"`
	Coordinator string `json:"coordinator,omitempty"`
	// Voter is set if the server receives every commit. A server that is itself a follower sends what it has and closes
	// the stream; otherwise two followers could follow each other and both appear up to date.
	Voter bool `json:"voter"`
	// AwaitsVote is [Status.AwaitsVote].
	AwaitsVote bool `json:"awaits_vote,omitempty"`
	// Chain is set in the answer to a probe.
	Chain chain `json:"chain,omitzero"`
}

const (
	// maxStatusBlockSize holds the longest chain.
	maxStatusBlockSize = 256 << 10
	// maxStatusObjects and maxStatusValues limit the JSON elements in a status, and are large enough for the longest
	// chain. Without them, a status that repeats "{}," would decode to 50 times its size.
	maxStatusObjects = 4 * (maxPromotions + maxRecoveries)
	maxStatusValues  = 4096
	// maxBlockSize holds the largest block, a snapshot, and its kind.
	maxBlockSize = max(decisions.MaxSnapshotSize, maxStatusBlockSize) + 1
	// commandBlockSize limits a block of commands, in bytes, excluding its last command.
	commandBlockSize = 256 << 10
)

// block is a decoded block of the stream. Exactly one field is set.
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
			return block{}, fmt.Errorf("status of %d bytes exceeds the limit of %d", len(body), maxStatusBlockSize)
		}
		if bytes.Count(body, []byte("{")) > maxStatusObjects || bytes.Count(body, []byte(",")) > maxStatusValues {
			return block{}, errors.New("status contains too many values")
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
			return block{}, errors.New("empty command block")
		}
		return block{commands: batch}, nil
	case blockState:
		return block{state: body}, nil
	}
	return block{}, fmt.Errorf("unknown block type %d", kind)
}
