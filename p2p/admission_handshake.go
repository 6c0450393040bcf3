package p2p

import (
	"errors"
	"fmt"
	"io"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/identity"
)

// PeerInfo is what a node says about itself to whom it has admitted.
type PeerInfo struct {
	Site       string // "" : no site yet; at most 64 bytes
	Generation uint64
}

var (
	// ErrAuthFailed means that a peer without a record did not prove that it
	// knows the token.
	ErrAuthFailed = errors.New(
		"neither a member nor a knower of the token (another token, network_id or enrolment epoch)")
	// ErrClosedByPeer means that the other end closed before it greeted: it does not
	// know us as a member and our proof did not convince it, or it revoked us.
	ErrClosedByPeer = errors.New(
		"the other end refuses us (another token, network_id or enrolment epoch, or we are revoked there)")
	// ErrBadProtocol means that the peer speaks something else, or damaged.
	ErrBadProtocol = errors.New("not a Muster node of this protocol version")

	// ErrTokenReplaced means that the peer proved a token which another has
	// replaced, or that it says so of ours.
	ErrTokenReplaced = errors.New("the token was replaced by another (`muster token rotate`)")
	// ErrRevokedByPeer means that the other end says that this node is revoked.
	ErrRevokedByPeer = errors.New("the other end says that this node was revoked")

	// errNoHello means that a dialer went before it said anything, as one does that
	// only asks who is there (see Paths.Probe).
	errNoHello = errors.New("left without a word")
)

// handshake is one end of admission, without the connection that carries it.
type handshake struct {
	role          admissionRole
	local, remote peer.ID // as TLS authenticated them
	binding       []byte  // see transcript
	keys          enrolmentKeys
	remoteStatus  identity.MembershipStatus // of remote
	localInfo     infoMessage
}

// run speaks admission over rw and returns the other end's greeting. An error
// means that nothing but hellos and perhaps a proof was given away. The proof
// is always sent when a key is held, because the other end may know less of us
// than we of it.
func (h handshake) run(rw io.ReadWriter) (infoMessage, error) {
	if _, err := identity.PublicKey(h.remote); err != nil {
		return infoMessage{}, err
	}
	if h.remoteStatus == identity.StatusRevoked && h.role == roleDialer {
		return infoMessage{}, identity.ErrRevoked
	}
	local := newHello(h.role, h.keys.epoch).encode()
	if h.role == roleDialer {
		return h.dial(rw, local)
	}
	return h.listen(rw, local)
}

func (h handshake) dial(rw io.ReadWriter, local []byte) (infoMessage, error) {
	if err := writeFrame(rw, local); err != nil {
		return infoMessage{}, wrapClosed(err)
	}
	remote, err := readHello(rw, roleListener)
	if err != nil {
		return infoMessage{}, err
	}
	t := transcript{Dialer: h.local, Listener: h.remote, DialerHello: local, ListenerHello: remote, Binding: h.binding}
	if err := writeFrame(rw, t.encodeProof(h.keys.current, roleDialer)); err != nil {
		return infoMessage{}, wrapClosed(err)
	}
	if err := h.authenticate(rw, t, roleListener); err != nil {
		return infoMessage{}, err
	}
	info, err := readInfoMessage(rw)
	if err != nil {
		return infoMessage{}, err
	}
	if err := writeFrame(rw, h.localInfo.encode()); err != nil {
		return infoMessage{}, wrapClosed(err)
	}
	return info, nil
}

func (h handshake) listen(rw io.ReadWriter, local []byte) (infoMessage, error) {
	remote, err := readHello(rw, roleDialer)
	if err != nil {
		return infoMessage{}, err
	}
	if err := writeFrame(rw, local); err != nil {
		return infoMessage{}, wrapClosed(err)
	}
	t := transcript{Dialer: h.remote, Listener: h.local, DialerHello: remote, ListenerHello: local, Binding: h.binding}
	if err := h.authenticate(rw, t, roleDialer); err != nil {
		return infoMessage{}, h.refuse(rw, t, err)
	}
	if err := writeFrame(rw, t.encodeProof(h.keys.current, roleListener), h.localInfo.encode()); err != nil {
		return infoMessage{}, wrapClosed(err)
	}
	return readInfoMessage(rw)
}

// authenticate reads the other end's proof. A member needs none, nor does an operator: TLS
// has shown that it holds the key of its identity.
func (h handshake) authenticate(r io.Reader, t transcript, prover admissionRole) error {
	proof, err := readFrame(r)
	if err != nil {
		return wrapClosed(err)
	}
	verified, err := t.verifyProof(proof, h.keys.current, prover)
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", ErrBadProtocol, err)
	case h.remoteStatus == identity.StatusRevoked:
		return identity.ErrRevoked
	case h.remoteStatus == identity.StatusMember || h.remoteStatus == identity.StatusUser || verified:
		return nil
	}
	for _, previous := range h.keys.previous {
		if verified, err := t.verifyProof(proof, &previous, prover); err == nil && verified {
			return &replacedError{key: previous}
		}
	}
	return ErrAuthFailed
}

// replacedError is ErrTokenReplaced with the key that was proved.
type replacedError struct{ key [32]byte }

func (*replacedError) Error() string { return ErrTokenReplaced.Error() }
func (*replacedError) Unwrap() error { return ErrTokenReplaced }

// refuse tells a dialer that belonged here once why it does not now; a stranger
// is told nothing. It returns err.
func (h handshake) refuse(w io.Writer, t transcript, err error) error {
	switch replaced, ok := errors.AsType[*replacedError](err); {
	case ok:
		// Proved with the key that they know: who does not know it cannot send
		// the machines of a site away from it.
		_ = writeFrame(w, t.encodeProof(&replaced.key, roleListener), encodeRefusal(refusedToken))
	case errors.Is(err, identity.ErrRevoked):
		_ = writeFrame(w, t.encodeProof(nil, roleListener), encodeRefusal(refusedIdentity))
	}
	return err // whether they heard it changes nothing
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
		return nil, fmt.Errorf("%w: hello of the wrong role", ErrBadProtocol)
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

// wrapNoHello reads the end of the stream before the other end's hello, as seen by ours.
func wrapNoHello(local admissionRole, err error) error {
	if local == roleListener && !errors.Is(err, errFrameTooLong) {
		return fmt.Errorf("%w: %w", errNoHello, err)
	}
	return wrapClosed(err)
}

// wrapClosed reads the end of the stream before the greetings as what it means there.
func wrapClosed(err error) error {
	if errors.Is(err, errFrameTooLong) {
		return fmt.Errorf("%w: %w", ErrBadProtocol, err)
	}
	return fmt.Errorf("%w: %w", ErrClosedByPeer, err)
}
