package membership

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/muster-edge/muster/p2p/facts"
)

// memberlist trusts a push/pull header: it allocates for the announced number of nodes, up to a million, before reading
// any. So the header is validated here first.

const (
	// typePushPull is memberlist's pushPullMsg, the only stream message that Muster sends.
	typePushPull = 6

	// maxPushPullNodes bounds the nodes in a push/pull. It equals the limit on stored facts.
	maxPushPullNodes = facts.MaxFacts
	// pushPullNodeSize is the byte budget per node. The average is 130 bytes.
	pushPullNodeSize = 256
	// pushPullHeadSize is shorter than any push/pull, but covers the header, which takes at most 40 bytes.
	pushPullHeadSize = 64
)

var errPushPullRejected = errors.New("gossip push/pull rejected")

// newPushPullReader validates the push/pull header in r. It returns a reader for memberlist that is limited to the
// announced size.
func newPushPullReader(r io.Reader) (io.Reader, error) {
	head := make([]byte, pushPullHeadSize)
	if _, err := io.ReadFull(r, head); err != nil {
		return nil, err // unwrapped, because memberlist compares it with io.EOF
	}
	if head[0] != typePushPull {
		return nil, fmt.Errorf("%w: message type %d", errPushPullRejected, head[0])
	}
	var announced struct { // all fields of memberlist's pushPullHeader, in its order
		Nodes, UserStateLen uint
		Join                bool
	}
	// Use memberlist's decoder, because another might parse a different number.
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
