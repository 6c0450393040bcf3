package imageshare

import (
	"errors"
	"fmt"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/libp2p/go-libp2p/core/protocol"

	"github.com/muster-edge/muster/upgrade/image"
)

// Protocol transfers a range of one blob between members. The client sends a request. The server sends a reply,
// followed by the bytes as they become available.
const Protocol protocol.ID = "/muster/image/1"

// SocketName is the socket in the agent's run directory on which [Proxy] serves the process that fetches an OS image
// or an application.
const SocketName = "images.sock"

type request struct {
	// Blob is a digest ("sha256:…"), or the tag of an image's signatures ("sha256-….sig").
	Blob string `json:"blob"`
	// From and To are the requested range. To is exclusive, and 0 means the end of the blob.
	From int64 `json:"from,omitempty"`
	To   int64 `json:"to,omitempty"`
}

type reply struct {
	// Size is the size of the whole blob, or 0 if the member lacks the first requested byte.
	Size int64 `json:"size,omitempty"`
	// Busy is set if the member has reached its upload limit.
	Busy bool `json:"busy,omitempty"`
}

const (
	maxMessageSize = 1 << 10 // bytes
	// stallTimeout is how long a member may send nothing.
	stallTimeout = 10 * time.Second
	// maxBufferedSize limits manifests and configurations, which are verified before they are passed on.
	maxBufferedSize = 4 << 20
)

var errBadRequest = errors.New("malformed request")

// parseBlobName parses and validates a blob name, whose hex digits become a file name.
func parseBlobName(blob string) (h v1.Hash, signatures bool, err error) {
	if h, signatures = image.ParseSignatureTag(blob); signatures {
		return h, true, nil
	}
	if h, err = v1.NewHash(blob); err != nil || h.Algorithm != "sha256" {
		return v1.Hash{}, false, fmt.Errorf("%w: invalid blob name %.80q", errBadRequest, blob)
	}
	return h, false, nil
}
