package relay

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"regexp"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-yamux/v5"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/roster"
)

const (
	// MaxCallers limits [Registration.Callers].
	MaxCallers = 256
	// MaxTagLen limits [Registration.Tag], in bytes.
	MaxTagLen = 128

	path         = "/relay/1"
	helloContext = "relay-hello"

	maxMessageSize = 24 << 10 // bytes; fits MaxCallers
	maxListSize    = 8 << 20  // bytes; fits maxMachines and maxRejections

	// handshakeTimeout bounds everything from the TCP connect to the relay's reply, and a registration update.
	handshakeTimeout = 20 * time.Second
	// pingInterval is below the 60 s after which many proxies and NATs drop an idle connection. See [keepalive].
	pingInterval = 55 * time.Second
	// pingTimeout also bounds each write.
	pingTimeout = 30 * time.Second
	// idleTimeout is how long a relay keeps a silent connection. The mesh's own keepalives keep a call open.
	idleTimeout = 2*pingInterval + 10*time.Second

	// maxCallsPerMachine bounds the calls through one relay to one machine. Both enforce it.
	maxCallsPerMachine = 64
)

// Registration is what a machine tells its relays. Their owners can read it.
type Registration struct {
	// Callers are the keys that may list and call the machine. The machine still authenticates each call itself.
	Callers []peer.ID `json:"callers,omitempty"`
	// Tag lets callers recognise the machine's site. It must match validTag.
	Tag string `json:"tag,omitempty"`
	// Proof is from [roster.Prove], for the token of Tag. A pinned node and its rescue key need none.
	Proof []byte `json:"proof,omitempty"`
	// Counter changes when callers should query the machine again. It is opaque to the relay, and need not increase.
	Counter uint64 `json:"counter,omitempty"`
}

// validTag allows nothing that JSON would escape, so that no registration can make a list exceed maxListSize.
var validTag = regexp.MustCompile(`^[\w.:+/=-]*$`)

func (r Registration) isValid() bool {
	return len(r.Callers) <= MaxCallers && len(r.Tag) <= MaxTagLen && validTag.MatchString(r.Tag)
}

// Machine is a machine that has registered or tried to, as a relay reports it.
type Machine struct {
	ID      peer.ID `json:"id"`
	Tag     string  `json:"tag,omitempty"`
	Counter uint64  `json:"counter,omitempty"`
	// Source is the address from which the machine connected: that of its NAT or proxy, or of a reverse proxy.
	Source netip.Addr `json:"source,omitzero"`
	// Duplicate is the Source of a second machine that is connected with the same key.
	Duplicate netip.Addr `json:"duplicate,omitzero"`
	// Error is why the machine cannot be called: [ErrRefused], or the reason for rejecting its registration.
	Error Error `json:"error,omitempty"`
}

// challenge is the relay's first message.
type challenge struct {
	Nonce string `json:"nonce"`
}

type operation string

const (
	opRegister operation = "register"
	opList     operation = "list"
	opFind     operation = "find"
	opCall     operation = "call"
	opDenied   operation = "denied"
	opRoster   operation = "roster"
	opCompare  operation = "compare"
)

// hello is the client's first message. Each connection carries one operation.
type hello struct {
	Op operation `json:"op"`
	ID peer.ID   `json:"id"`
	// Address is the HOST:PORT that the client dialled, if a CA authenticated the server rather than the pinned key. The
	// relay rejects addresses other than its own. Otherwise any server with a certificate could claim a relay's key,
	// and forward the relay's challenge to its own clients.
	Address   string `json:"address,omitempty"`
	Signature []byte `json:"signature"`

	Machine      peer.ID      `json:"machine,omitempty"`     // for opCall
	Registration Registration `json:"registration,omitzero"` // for opRegister
	Tags         []string     `json:"tags,omitempty"`        // for opFind and opList
	Keys         []peer.ID    `json:"keys,omitempty"`        // for opDenied and opList
	Roster       []byte       `json:"roster,omitempty"`      // JSON, for opRoster and opCompare
}

// transcript returns the bytes that the signature covers.
func (h hello) transcript(relayKey, nonce string) []byte {
	fields := []string{relayKey, nonce, h.Address, string(h.Op), h.ID.String(), h.Machine.String()}
	if len(h.Roster) > 0 { // a proxy that terminates TLS must not change it
		fields = append(fields, string(h.Roster))
	}
	return identity.SignedFields(fields...)
}

// reply answers a hello or a registration update.
type reply struct {
	Error    Error          `json:"error,omitempty"`
	Machines []Machine      `json:"machines,omitempty"` // for opList and opFind
	Uptime   int            `json:"uptime,omitempty"`   // for opFind; seconds
	Denied   []peer.ID      `json:"denied,omitempty"`   // for opDenied
	Roster   roster.Outcome `json:"roster,omitzero"`    // for opRoster and opCompare
}

// Error is a relay's reason for rejecting a request. Any other error means that the relay was not reached.
type Error string

// The reasons of protocol version 1.
const (
	ErrAbsent   Error = "absent"
	ErrRefused  Error = "refused"
	ErrDenied   Error = "denied"
	ErrFull     Error = "full"
	ErrUnlisted Error = "unlisted"
	ErrRevoked  Error = "revoked"
	ErrNotAdmin Error = "not-admin"
	ErrStorage  Error = "storage"
	ErrAddress  Error = "address"
	ErrInvalid  Error = "invalid"
)

func (e Error) Error() string {
	switch e {
	case ErrAbsent:
		return "the machine is not connected to the relay"
	case ErrRefused:
		return "the machine does not accept this key"
	case ErrDenied:
		return "the relay denies this key"
	case ErrFull:
		return "the relay has too many connections, in total or for this site"
	case ErrUnlisted:
		return "the relay's roster has neither this machine nor its token (`muster relay sync`)"
	case ErrRevoked:
		return "the machine was revoked"
	case ErrNotAdmin:
		return "this key is not one of the relay's admins"
	case ErrStorage:
		return "the relay cannot write to its disk"
	case ErrAddress:
		return "behind a proxy that terminates TLS, the relay must be dialled at the address given to `muster relay add`"
	case ErrInvalid:
		return "the relay rejects the request; its key may have changed"
	}
	return fmt.Sprintf("the relay reports the error %.64q", string(e))
}

// shortError truncates an error that may quote any amount of text from a relay or a proxy.
type shortError struct{ error }

func (e shortError) Error() string { return fmt.Sprintf("%.400s", e.error) }
func (e shortError) Unwrap() error { return e.error }

// noResponseError replaces the text of a context's error, which tells a user nothing.
type noResponseError struct{ error }

func (noResponseError) Error() string   { return "no response" }
func (e noResponseError) Unwrap() error { return e.error }

var errTooLong = errors.New("message is too long")

// muxConfig returns the settings of a machine's session, in which the relay opens a stream for each call and the
// machine opens one for each registration update.
func muxConfig(isMachine bool) *yamux.Config {
	c := yamux.DefaultConfig()
	c.LogOutput = io.Discard
	c.ReadBufSize = 0
	c.EnableKeepAlive, c.ConnectionWriteTimeout = false, pingTimeout // the interval of yamux's pings cannot change
	// The window is fixed to bound memory, so the round-trip time is not needed.
	c.MaxStreamWindowSize = c.InitialStreamWindowSize
	c.MeasureRTTInterval = 24 * time.Hour
	c.AcceptBacklog = maxCallsPerMachine
	c.MaxIncomingStreams = maxCallsPerMachine
	if !isMachine {
		c.MaxIncomingStreams = 2 // an update, and the previous one while it closes
	}
	return c
}
