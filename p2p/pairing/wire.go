package pairing

import (
	"bufio"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"io"
	"strings"

	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p/identity"
)

const (
	version = 1
	// maxPreAuthMessage bounds a message from an unauthenticated peer, and maxMessage one with a configuration, in
	// bytes.
	maxPreAuthMessage = 4 << 10
	maxMessage        = maxConfigSize/3*4 + maxPreAuthMessage // base64
	maxConfigSize     = 2 << 20
	maxReasonLen      = 500
)

// message is the only message type. The exchange inside TLS is:
//
//	machine   salt, names           the salt of the key; the first word of each code
//	sender    proof
//	machine   proof, or refused
//	sender    configuration, erase
//	machine   accepted, or refused  with a reason, and the disks
type message struct {
	Version  int      `json:"version"`
	Salt     []byte   `json:"salt,omitempty"`
	Names    []string `json:"names,omitempty"`
	Proof    []byte   `json:"proof,omitempty"`
	Config   []byte   `json:"configuration,omitempty"`
	Erase    string   `json:"erase,omitempty"`
	Accepted bool     `json:"accepted,omitempty"`
	Refused  Refusal  `json:"refused,omitempty"`
	Reason   string   `json:"reason,omitempty"`
	Disks    []Disk   `json:"disks,omitempty"`
}

// Disk is a disk of the waiting machine. Its texts may come from the disk, and are not safe to print as they are.
type Disk struct {
	ID       string   `json:"id"` // for [Delivery.Erase]
	Path     string   `json:"path"`
	Model    string   `json:"model,omitempty"`
	Size     int64    `json:"size"`               // bytes
	Contents []string `json:"contents,omitempty"` // what erasing it would destroy
	Problem  string   `json:"problem,omitempty"`  // why it cannot be selected
}

// DiskError is the refusal NoDisk with its details. The code stays valid, so the sender can try again with a disk's ID.
type DiskError struct {
	Reason string
	Disks  []Disk
}

func (e *DiskError) Error() string { return NoDisk.Error() + ": " + e.Reason }

// Unwrap returns NoDisk.
func (e *DiskError) Unwrap() error { return NoDisk }

// Refusal is the reason why a machine rejected a configuration. Both consoles show it.
type Refusal string

// Reasons for which a machine refuses a configuration.
const (
	WrongCode     Refusal = "wrong"
	ExpiredCode   Refusal = "expired"
	UsedCode      Refusal = "used"
	InvalidConfig Refusal = "configuration"
	NoDisk        Refusal = "disk"
)

func (r Refusal) Error() string {
	switch r {
	case WrongCode:
		return "wrong pairing code"
	case ExpiredCode:
		return "the pairing code has expired; enter the one that the machine shows now"
	case UsedCode:
		return "the pairing code was already used to configure the machine; if you do not know by whom, power " +
			"the machine off"
	case InvalidConfig:
		return "invalid configuration"
	case NoDisk:
		return "no disk is selected for the installation"
	}
	return "unknown reason (not supported by this version of Muster)"
}

func send(w io.Writer, m message) error {
	m.Version = version
	return wire.WriteMessage(w, m)
}

// receive reads one message. The sides alternate, so buffering cannot consume a later one.
func receive(r io.Reader, limit int) (m message, err error) {
	if err := wire.ReadMessage(bufio.NewReader(r), limit, &m); err != nil {
		return message{}, err
	}
	if m.Version < version {
		return message{}, errors.New("not a pairing message")
	}
	m.Reason = truncateReason(m.Reason)
	return m, nil
}

func truncateReason(reason string) string {
	return strings.ToValidUTF8(reason[:min(len(reason), maxReasonLen)], "")
}

// side identifies the prover, so that a proof cannot be reflected.
type side string

const (
	machineSide side = "machine"
	senderSide  side = "sender"
)

// proof returns the HMAC by which a side proves that it knows key. It is valid only on the connection with this
// binding.
func proof(key []byte, by side, binding []byte) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write(identity.SignedFields("muster pairing proof v1", string(by), string(binding)))
	return mac.Sum(nil)
}

func channelBinding(conn *tls.Conn) ([]byte, error) {
	state := conn.ConnectionState()
	return state.ExportKeyingMaterial("EXPORTER-muster-pairing", nil, 32)
}
