package membership

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/muster-edge/muster/p2p/facts"
)

// Memberlist believes the header of a comparison: it makes room for as many nodes as that announces, up to a million,
// before it has read one. So the header is read here first.

const (
	// typePushPull is memberlist's pushPullMsg, the only message on a stream of its own that Muster sends.
	typePushPull = 6

	// maxPushPullNodes is how many nodes a comparison names: as many as this node keeps facts of.
	maxPushPullNodes = facts.MaxFacts
	// pushPullNodeSize is more than one of them takes on average: 130 bytes.
	pushPullNodeSize = 256
	// pushPullHeadSize is less than the shortest comparison has. It holds the header, which takes 40 bytes at most.
	pushPullHeadSize = 64
)

var errPushPullRejected = errors.New("gossip comparison refused")

// newPushPullReader returns what a peer says on a stream, for memberlist to read, and no more than its header announces.
func newPushPullReader(r io.Reader) (io.Reader, error) {
	head := make([]byte, pushPullHeadSize)
	if _, err := io.ReadFull(r, head); err != nil {
		return nil, err // io.EOF as it is: memberlist compares it
	}
	if head[0] != typePushPull {
		return nil, fmt.Errorf("%w: message type %d", errPushPullRejected, head[0])
	}
	var announced struct{ Nodes, UserStateLen uint }
	// Memberlist's own decoder: another one might find another number.
	if err := codec.NewDecoderBytes(head[1:], &codec.MsgpackHandle{}).Decode(&announced); err != nil {
		return nil, fmt.Errorf("%w: header: %w", errPushPullRejected, err)
	}
	if announced.Nodes > maxPushPullNodes || announced.UserStateLen > maxDigestSize {
		return nil, fmt.Errorf("%w: %d nodes and %d bytes of state, limits %d and %d",
			errPushPullRejected, announced.Nodes, announced.UserStateLen, maxPushPullNodes, maxDigestSize)
	}
	size := pushPullHeadSize + announced.Nodes*pushPullNodeSize + announced.UserStateLen
	return io.LimitReader(io.MultiReader(bytes.NewReader(head), r), int64(size)), nil
}
