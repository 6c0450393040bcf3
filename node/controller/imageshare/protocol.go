package imageshare

import (
	"errors"
	"fmt"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/libp2p/go-libp2p/core/protocol"

	"github.com/muster-edge/muster/upgrade/image"
)

// Protocol carries a part of one blob from a member to another one. The one that wants it sends a request, the other
// one a reply, and the bytes behind it as it gets them itself.
const Protocol protocol.ID = "/muster/image/1"

// SocketName is in an agent's run directory. There [Proxy] answers the process that fetches an image.
const SocketName = "images.sock"

type request struct {
	// Blob is a digest ("sha256:…"), or the tag of an image's signatures ("sha256-….sig").
	Blob string `json:"blob"`
	// From and To are the range that is wanted, To being the first byte that is not; 0 is the end of the blob.
	From int64 `json:"from,omitempty"`
	To   int64 `json:"to,omitempty"`
}

type reply struct {
	// Size is that of the whole blob, 0 where the member does not have the first byte that is wanted.
	Size int64 `json:"size,omitempty"`
	// Busy says that it gives to as many as it may already.
	Busy bool `json:"busy,omitempty"`
}

const (
	maxMessageSize = 1 << 10 // bytes
	// stallTimeout is for how long a member may send nothing.
	stallTimeout = 10 * time.Second
	// maxBufferedSize bounds manifests and configurations: they are checked here, before anybody gets them.
	maxBufferedSize = 4 << 20
)

var errBadRequest = errors.New("malformed request")

// parseBlobName reads the name of a blob. Its hex becomes a file's name.
func parseBlobName(blob string) (h v1.Hash, signatures bool, err error) {
	if h, signatures = image.ParseSignatureTag(blob); signatures {
		return h, true, nil
	}
	if h, err = v1.NewHash(blob); err != nil || h.Algorithm != "sha256" {
		return v1.Hash{}, false, fmt.Errorf("%w: %.80q is no blob", errBadRequest, blob)
	}
	return h, false, nil
}
