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

// maxValues bounds what a message of that many bytes names: an empty value of a list is three bytes of JSON, and 120 in
// memory. A founding has some 50 bytes for each, and the base is for a policy, which has fewer.
func maxValues(size int) int { return 512 + size/32 }

var errBadMessage = errors.New("bad genesis message")

// message is one message of the protocol /muster/genesis/1. Which fields are set depends on Kind. Fields of a later
// release are ignored: what counts is signed, and the record itself has a version.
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

// acceptance is what a master voted for. A vote to commit carries the promises
// that allow it, so that whoever takes over can repeat it.
type acceptance struct {
	Ballot   Ballot    `json:"ballot"`
	Commit   bool      `json:"commit"`
	Promises []Promise `json:"promises,omitempty"`
}

type messageKind string

const (
	// kindRollCall: the sender is about to propose and asks who is free.
	kindRollCall messageKind = "roll-call"
	// kindRollReply: the sender is free, or BusyWith names the proposer whose founding it
	// belongs to or waits for; Certificate is of the site that it founded. Sees
	// are the peers that it sees alive.
	kindRollReply messageKind = "roll-reply"

	// kindPromiseRequest: the proposer asks a founder to promise itself to Genesis.
	kindPromiseRequest messageKind = "promise-request"
	// kindPromised: the sender's promise, told to every founder, so that any of
	// them can finish what the proposer began. Repeated until the outcome is
	// known, which makes it the question for the outcome, too.
	kindPromised messageKind = "promised"
	// kindRefused: the sender will not promise to Site; Reason is for people.
	// Genesis is the record it is bound to instead, or Certificate the site
	// that it belongs to.
	kindRefused messageKind = "refused"

	// kindPrepare: the sender wants to decide about Genesis on Ballot.
	kindPrepare messageKind = "prepare"
	// kindPrepared: the sender will vote on no lower ballot; Accepted is how it
	// voted last, if it did.
	kindPrepared messageKind = "prepared"
	// kindPreempted: the sender promised Ballot, which is higher, to somebody else.
	kindPreempted messageKind = "preempted"
	// kindAccept: vote for Accepted, please.
	kindAccept messageKind = "accept"
	// kindVoted: the sender's vote, durable.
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
	m.Reason = sanitize.Line(m.Reason) // the rest is signed, or an ID
	return m, m.validate()
}

// validate refuses a message that lacks what its kind needs, before anything acts
// on it.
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
		return fmt.Errorf("%w: %s is not complete", errBadMessage, m.Kind)
	}
	return nil
}
