package relay

import (
	"encoding/base64"
	"strings"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/identity"
)

const rescueContext = "rescue-key"

// RescueTag returns the [Registration.Tag] of a node's rescue key. It holds the node's signature of that key, so a
// laptop that knows the node recognises the key, and neither a relay nor another node can substitute one.
func RescueTag(node *identity.Identity, rescueKey peer.ID) (string, error) {
	signature, err := node.Sign(rescueContext, []byte(rescueKey.String()))
	return rescuePrefix(node.ID()) + base64.RawStdEncoding.EncodeToString(signature), err
}

// IsRescueOf reports whether the machine's key is the rescue key of node.
func (m Machine) IsRescueOf(node peer.ID) bool {
	if !strings.HasPrefix(m.Tag, "rescue:") { // most are not, and encoding an ID is slow
		return false
	}
	text, isOfNode := strings.CutPrefix(m.Tag, rescuePrefix(node))
	signature, err := base64.RawStdEncoding.DecodeString(text)
	return isOfNode && err == nil && identity.Verify(node, rescueContext, []byte(m.ID.String()), signature) == nil
}

func rescuePrefix(node peer.ID) string { return "rescue:" + identity.ShortID(node) + ":" }
