package p2p

import (
	"cmp"
	"errors"
	"fmt"
	"io"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/identity"
)

// PeerInfo is what a node reports about itself to admitted peers.
type PeerInfo struct {
	Site       string // empty if the node has no site yet; at most 64 bytes
	Generation uint64
}

var (
	// ErrAuthFailed means that a peer without an enrolment record did not prove that it knows the token.
	ErrAuthFailed = errors.New(
		"authentication failed: the peer is not a member and has a different or replaced token, or a different network_id")
	// ErrClosedByPeer means that the peer closed the connection before it sent its info. It rejected this node's
	// proof, has revoked this node, or abandoned the connection, for example because a parallel dial succeeded.
	ErrClosedByPeer = errors.New("the peer closed the connection during admission " +
		"(if it never connects, the token, network_id or enrolment epoch differs, or this node is revoked)")
	// ErrBadProtocol means that the peer uses another protocol or sent a malformed message.
	ErrBadProtocol = errors.New("the peer is not a Muster node or uses an incompatible protocol version")

	// ErrTokenReplaced means that a token is out of date after a rotation: either the peer authenticated with an old
	// token, or it reports that this node's token is old.
	ErrTokenReplaced = errors.New("the token has been rotated (`muster token rotate`)")
	// ErrRevokedByPeer means that the peer reports this node as revoked.
	ErrRevokedByPeer = errors.New("the peer reports that this node is revoked")

	// errNoHello means that a dialer disconnected before its hello, as a probe does (see [Paths.Probe]).
	errNoHello = errors.New("connection closed before the handshake")
)

// handshake is one side of the admission protocol, independent of the transport.
type handshake struct {
	role          admissionRole
	local, remote peer.ID // authenticated by TLS
	binding       []byte  // see transcript
	keys          enrolmentKeys
	remoteStatus  identity.MembershipStatus // of remote
	isApproved    bool                      // remote may dial with a previous token
	localInfo     infoMessage
}

// run performs the handshake over rw. A failed handshake discloses only the hellos and
// possibly a proof. A side that holds a key always sends its proof, because the peer may not know that it is a member.
func (h handshake) run(rw io.ReadWriter) (admission, error) {
	if _, err := identity.PublicKey(h.remote); err != nil {
		return admission{}, err
	}
	if h.remoteStatus == identity.StatusRevoked && h.role == roleDialer {
		return admission{}, identity.ErrRevoked
	}
	local := newHello(h.role, h.keys.epoch).encode()
	if h.role == roleDialer {
		return h.dial(rw, local)
	}
	return h.listen(rw, local)
}

func (h handshake) dial(rw io.ReadWriter, local []byte) (admission, error) {
	if err := writeFrame(rw, local); err != nil {
		return admission{}, wrapClosed(err)
	}
	remote, err := readHello(rw, roleListener)
	if err != nil {
		return admission{}, err
	}
	t := transcript{Dialer: h.local, Listener: h.remote, DialerHello: local, ListenerHello: remote, Binding: h.binding}
	if err := writeFrame(rw, t.encodeProof(h.keys.current, roleDialer)); err != nil {
		return admission{}, wrapClosed(err)
	}
	if _, err := h.authenticate(rw, t, roleListener); err != nil {
		return admission{}, err
	}
	info, err := readInfoMessage(rw)
	if err != nil {
		return admission{}, err
	}
	if err := writeFrame(rw, h.localInfo.encode()); err != nil {
		return admission{}, wrapClosed(err)
	}
	return admission{remoteInfo: info, epoch: h.keys.epoch}, nil
}

func (h handshake) listen(rw io.ReadWriter, local []byte) (admission, error) {
	remote, err := readHello(rw, roleDialer)
	if err != nil {
		return admission{}, err
	}
	if err := writeFrame(rw, local); err != nil {
		return admission{}, wrapClosed(err)
	}
	t := transcript{Dialer: h.remote, Listener: h.local, DialerHello: remote, ListenerHello: local, Binding: h.binding}
	previous, err := h.authenticate(rw, t, roleDialer)
	if err != nil {
		return admission{}, h.refuse(rw, t, err)
	}
	// Until a dialer has the ledger, it can authenticate this node only by its own token.
	if err := writeFrame(rw, t.encodeProof(cmp.Or(previous, h.keys.current), roleListener), h.localInfo.encode()); err != nil {
		return admission{}, wrapClosed(err)
	}
	admitted := admission{epoch: h.keys.epoch}
	if previous != nil {
		admitted.epoch = previousTokenEpoch
	}
	admitted.remoteInfo, err = readInfoMessage(rw)
	return admitted, err
}

// authenticate reads and checks the peer's proof. Members and users do not need a valid proof, because TLS has already
// authenticated their identity. If an accepted peer has proved a previous token, authenticate returns that token's key.
func (h handshake) authenticate(r io.Reader, t transcript, prover admissionRole) (previous *[32]byte, err error) {
	proof, err := readFrame(r)
	if err != nil {
		return nil, wrapClosed(err)
	}
	verified, err := t.verifyProof(proof, h.keys.current, prover)
	switch {
	case err != nil:
		return nil, fmt.Errorf("%w: %w", ErrBadProtocol, err)
	case h.remoteStatus == identity.StatusRevoked:
		return nil, identity.ErrRevoked
	case h.remoteStatus == identity.StatusUser || verified:
		return nil, nil
	}
	for _, key := range h.keys.previous {
		if verified, err := t.verifyProof(proof, &key, prover); err == nil && verified {
			previous = &key
		}
	}
	switch {
	case h.remoteStatus == identity.StatusMember:
	case previous == nil:
		return nil, ErrAuthFailed
	case !h.isApproved || prover != roleDialer:
		return nil, &replacedError{key: *previous}
	}
	return previous, nil
}

// replacedError wraps ErrTokenReplaced with the key that the peer proved.
type replacedError struct{ key [32]byte }

func (*replacedError) Error() string { return ErrTokenReplaced.Error() }
func (*replacedError) Unwrap() error { return ErrTokenReplaced }

// refuse sends the reason to a dialer that is revoked or has a rotated token, and nothing to any other dialer. It
// returns err.
func (h handshake) refuse(w io.Writer, t transcript, err error) error {
	switch replaced, ok := errors.AsType[*replacedError](err); {
	case ok:
		// Authenticate the refusal with the old key, so that an attacker without it cannot turn machines away from
		// their site.
		_ = writeFrame(w, t.encodeProof(&replaced.key, roleListener), encodeRefusal(refusedToken))
	case errors.Is(err, identity.ErrRevoked):
		_ = writeFrame(w, t.encodeProof(nil, roleListener), encodeRefusal(refusedIdentity))
	}
	return err // delivery of the refusal is best effort
}

func readHello(r io.Reader, from admissionRole) ([]byte, error) {
	raw, err := readFrame(r)
	if err != nil {
		return nil, wrapNoHello(from.other(), err)
	}
	h, err := decodeHello(raw)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrBadProtocol, err)
	}
	if h.Role != from {
		return nil, fmt.Errorf("%w: unexpected role in hello", ErrBadProtocol)
	}
	return raw, nil
}

func readInfoMessage(r io.Reader) (infoMessage, error) {
	raw, err := readFrame(r)
	if err != nil {
		return infoMessage{}, wrapClosed(err)
	}
	if err := decodeRefusal(raw); err != nil {
		return infoMessage{}, err
	}
	s, err := decodeInfoMessage(raw)
	if err != nil {
		return infoMessage{}, fmt.Errorf("%w: %w", ErrBadProtocol, err)
	}
	return s, nil
}

// wrapNoHello classifies an error that occurred before the peer's hello. local is this side's role.
func wrapNoHello(local admissionRole, err error) error {
	if local == roleListener && !errors.Is(err, errFrameTooLong) {
		return fmt.Errorf("%w: %w", errNoHello, err)
	}
	return wrapClosed(err)
}

// wrapClosed classifies an I/O error that occurred before the info messages were exchanged.
func wrapClosed(err error) error {
	if errors.Is(err, errFrameTooLong) {
		return fmt.Errorf("%w: %w", ErrBadProtocol, err)
	}
	return fmt.Errorf("%w: %w", ErrClosedByPeer, err)
}
