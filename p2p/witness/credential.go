package witness

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/identity"
)

const (
	credentialContext = "witness-client"
	// secretLen is the length of [Credential.Secret], in bytes.
	secretLen = 32
)

// Credential lets one master use one vote state on one witness. It is sent only to a server that has proved
// the witness's key. A process that holds it does not need the master's key.
type Credential struct {
	// Secret and Masters identify the state. The witness stores only their hash.
	Secret []byte `json:"secret"`
	// Masters are the two nodes that may use a vote state.
	Masters   []peer.ID `json:"masters,omitempty"`
	Node      peer.ID   `json:"node"`
	Signature []byte    `json:"signature"`
	// Incarnation is that of the witness which has the vote state; see [Enrolment].
	Incarnation string `json:"incarnation,omitempty"`
}

// NewCredential returns a node's credential for the vote state that a 32-byte secret and two masters identify.
// [Client.Enrol] needs no masters.
func NewCredential(witness Spec, node *identity.Identity, secret []byte, incarnation string, masters ...peer.ID) Credential {
	c := Credential{Secret: secret, Masters: masters, Node: node.ID(), Incarnation: incarnation}
	var err error
	if c.Signature, err = node.Sign(credentialContext, c.payload(witness)); err != nil {
		panic(fmt.Sprint("sign credential: ", err)) // only for an invalid context
	}
	return c
}

func (c Credential) isValidAt(witness Spec) bool {
	return len(c.Secret) == secretLen && identity.Verify(c.Node, credentialContext, c.payload(witness), c.Signature) == nil
}

func (c Credential) payload(witness Spec) []byte {
	return identity.SignedFields(witness.Key(), c.name())
}

// name returns the name under which the witness stores the state.
func (c Credential) name() string {
	hash := sha256.New()
	hash.Write(c.Secret)
	for _, master := range c.Masters {
		hash.Write([]byte(master)) // a peer ID includes its length
	}
	return hex.EncodeToString(hash.Sum(nil))
}

// belongsToMaster reports whether the node is one of the two masters of a vote state.
func (c Credential) belongsToMaster() bool {
	return len(c.Masters) == 2 && slices.Contains(c.Masters, c.Node)
}
