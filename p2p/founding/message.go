package founding

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/muster-edge/muster/internal/sanitize"
)

// maxMessageSize bounds one message on the wire, in bytes: a certificate of
// [maxFounders] with the largest policy fits.
const maxMessageSize = 256 << 10

// maxValues limits the JSON values in a message of size bytes: an empty list element takes three bytes of JSON but 120
// in memory. Real messages have about 50 bytes per value; the constant allows for the policy, which is denser.
func maxValues(size int) int { return 512 + size/32 }

var errBadMessage = errors.New("invalid genesis message")

// message is a message of the /muster/genesis/1 protocol. Kind determines which fields are set. Unknown fields are
// ignored: everything that matters is signed, and the record has its own version.
type message struct {
	Kind        messageKind  `json:"kind"`
	Site        string       `json:"site"`
	Genesis     *Genesis     `json:"genesis,omitempty"`
	Promise     *Promise     `json:"promise,omitempty"`
	Ballot      Ballot       `json:"ballot,omitzero"`
	Accepted    *acceptance  `json:"accepted,omitempty"`
	Vote        *Vote        `json:"vote,omitempty"`
	Certificate *Certificate `json:"certificate,omitempty"`
	Abort       *abortProof  `json:"abort,omitempty"`
	Reason      string       `json:"reason,omitempty"`
	BusyWith    string       `json:"busy_with,omitempty"`
	AlivePeers  []string     `json:"alive_peers,omitempty"`
}

// acceptance is the value that a master voted for. A commit carries the promises that justify it, so that a node that
// takes over can propose it again.
type acceptance struct {
	Ballot   Ballot    `json:"ballot"`
	Commit   bool      `json:"commit"`
	Promises []Promise `json:"promises,omitempty"`
}

type messageKind string

const (
	// kindRollCall: the sender is about to propose and queries which nodes are free.
	kindRollCall messageKind = "roll-call"
	// kindRollReply: the sender is free unless BusyWith names a proposer that it has promised to or follows.
	// Certificate is set if it has founded a site. AlivePeers lists its live peers.
	kindRollReply messageKind = "roll-reply"

	// kindPromiseRequest: the proposer requests a founder's promise to Genesis.
	kindPromiseRequest messageKind = "promise-request"
	// kindPromised: the sender's promise. It also goes to other founders, which may take over from the proposer. It is
	// repeated until the outcome is known, so it also queries the outcome.
	kindPromised messageKind = "promised"
	// kindRefused: the sender will not promise to Site. Reason is human-readable. Genesis is the record that it has
	// promised to instead, or Certificate the site that it belongs to.
	kindRefused messageKind = "refused"

	// kindPrepare: Paxos phase 1a for Genesis on Ballot.
	kindPrepare messageKind = "prepare"
	// kindPrepared: the sender will not vote on a lower ballot. Accepted is its last vote, if any.
	kindPrepared messageKind = "prepared"
	// kindPreempted: the sender has already prepared Ballot, which is higher.
	kindPreempted messageKind = "preempted"
	// kindAccept: requests a vote for Accepted.
	kindAccept messageKind = "accept"
	// kindVoted: the sender's persisted vote.
	kindVoted messageKind = "voted"

	// kindFounded and kindAborted: the outcome, with its proof.
	kindFounded messageKind = "founded"
	kindAborted messageKind = "aborted"
)

func encodeMessage(m message) ([]byte, error) {
	raw, err := json.Marshal(m)
	if err == nil && len(raw) > maxMessageSize {
		err = fmt.Errorf("%w: %d bytes, limit %d", errBadMessage, len(raw), maxMessageSize)
	}
	return raw, err
}

func decodeMessage(raw []byte) (message, error) {
	if n := bytes.Count(raw, []byte(",")); n > maxValues(len(raw)) {
		return message{}, fmt.Errorf("%w: %d values in %d bytes", errBadMessage, n, len(raw))
	}
	var m message
	if err := json.Unmarshal(raw, &m); err != nil {
		return message{}, fmt.Errorf("%w: %w", errBadMessage, err)
	}
	m.Reason = sanitize.Line(m.Reason) // the other fields are signed, or are IDs
	return m, m.validate()
}

// validate rejects a message that has oversized fields or lacks those that its kind requires.
func (m message) validate() error {
	badSite := m.Site == "" || len(m.Site) > 2*siteIDBytes
	badPeers := max(len(m.Ballot.By), len(m.BusyWith)) > 128 || len(m.AlivePeers) > maxRollSize
	if badSite || badPeers || len(m.Reason) > 1<<10 {
		return fmt.Errorf("%w: %s: a field is missing or too long", errBadMessage, m.Kind)
	}
	hasGenesis := m.Genesis != nil && m.Genesis.Site == m.Site
	var ok bool
	switch m.Kind {
	case kindPromiseRequest, kindPrepare:
		ok = hasGenesis
	case kindAccept:
		ok = hasGenesis && m.Accepted != nil && m.Accepted.Ballot == m.Ballot
	case kindPromised:
		ok = m.Promise != nil && m.Promise.Site == m.Site
	case kindVoted:
		ok = m.Vote != nil && m.Vote.Site == m.Site
	case kindFounded:
		ok = m.Certificate != nil && m.Certificate.Genesis.Site == m.Site
	case kindAborted:
		ok = m.Abort != nil && m.Abort.Genesis.Site == m.Site
	case kindRollCall, kindRollReply, kindRefused, kindPrepared, kindPreempted:
		ok = true
	default:
		return fmt.Errorf("%w: unknown kind", errBadMessage)
	}
	if !ok {
		return fmt.Errorf("%w: incomplete %s message", errBadMessage, m.Kind)
	}
	return nil
}
