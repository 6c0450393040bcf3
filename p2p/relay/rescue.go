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

// FindRescue returns the machine whose key is the rescue key of node.
func FindRescue(machines []Machine, node peer.ID) (Machine, bool) {
	prefix := rescuePrefix(node) // only once, because encoding an ID is slow and the list may be long
	for _, m := range machines {
		text, isOfNode := strings.CutPrefix(m.Tag, prefix)
		if !isOfNode {
			continue
		}
		signature, err := base64.RawStdEncoding.DecodeString(text)
		if err == nil && identity.Verify(node, rescueContext, []byte(m.ID.String()), signature) == nil {
			return m, true
		}
	}
	return Machine{}, false
}

// IsRescue reports whether the machine claims to be in rescue mode.
func (m Machine) IsRescue() bool { return strings.HasPrefix(m.Tag, "rescue:") }

func rescuePrefix(node peer.ID) string { return "rescue:" + identity.ShortID(node) + ":" }

// rescueShortID returns the short ID of the node that a tag claims to be the rescue key of, or "".
func rescueShortID(tag string) string {
	if fields := strings.Split(tag, ":"); len(fields) == 3 {
		return fields[1]
	}
	return ""
}
