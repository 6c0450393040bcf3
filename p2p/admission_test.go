package p2p

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p"
	"github.com/libp2p/go-libp2p/core/event"
	"github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/peer"
	libp2ptls "github.com/libp2p/go-libp2p/p2p/security/tls"
	"github.com/multiformats/go-multiaddr"
	manet "github.com/multiformats/go-multiaddr/net"
	"github.com/quic-go/quic-go"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/token"
)

// newHandshakePair returns the handshakes of two joining nodes with the same token.
func newHandshakePair(t testing.TB) (dialer, listener handshake) {
	key := testToken(t).Network("a").EnrolmentKey()
	a, b := identitytest.PeerID(t, 1), identitytest.PeerID(t, 2)
	binding := []byte("one TLS session")
	dialer = handshake{
		role: roleDialer, local: a, remote: b, binding: binding, keys: enrolmentKeys{current: &key},
		localInfo: infoMessage{PeerInfo: PeerInfo{"berlin", 1}, Instance: 1, Sequence: 1},
	}
	listener = handshake{
		role: roleListener, local: b, remote: a, binding: binding, keys: enrolmentKeys{current: &key},
		localInfo: infoMessage{PeerInfo: PeerInfo{"bonn", 2}, Instance: 2, Sequence: 1},
	}
	return dialer, listener
}

// runHandshake runs both ends over a pipe. An end that fails closes it.
func runHandshake(dialer, listener handshake) (dialled, listened error) {
	a, b := net.Pipe()
	done := make(chan error, 1)
	go func() {
		_, err := listener.run(b)
		_ = b.Close()
		done <- err
	}()
	_, dialled = dialer.run(a)
	_ = a.Close()
	return dialled, <-done
}

func TestAdmission_RequiresTokenOfNonMembersOnly(t *testing.T) {
	other := testToken(t).Network("a").EnrolmentKey()
	for name, c := range map[string]struct {
		change            func(d, l *handshake)
		dialled, listened error // nil: admitted
	}{
		"newcomers with the token":      {func(d, l *handshake) {}, nil, nil},
		"another token at the dialer":   {func(d, l *handshake) { d.keys.current = &other }, ErrClosedByPeer, ErrAuthFailed},
		"another token at the listener": {func(d, l *handshake) { l.keys.current = &other }, ErrClosedByPeer, ErrAuthFailed},
		"another epoch": {
			func(d, l *handshake) { l.keys.epoch = 1; l.keys.current = &other }, ErrClosedByPeer, ErrAuthFailed,
		},
		"no key at the dialer": {func(d, l *handshake) { d.keys.current = nil }, ErrClosedByPeer, ErrAuthFailed},
		"members who know each other": {
			func(d, l *handshake) { d.remoteStatus, l.remoteStatus = identity.StatusMember, identity.StatusMember }, nil, nil,
		},
		"members without a key": {func(d, l *handshake) {
			d.remoteStatus, l.remoteStatus, d.keys.current, l.keys.current = identity.StatusMember, identity.StatusMember, nil, nil
		}, nil, nil},
		"member known to one end": {func(d, l *handshake) { l.remoteStatus = identity.StatusMember }, nil, nil},
		"member without a key, known": {
			func(d, l *handshake) { l.remoteStatus, d.keys.current = identity.StatusMember, nil }, ErrAuthFailed, ErrClosedByPeer,
		},
		"known dialer, unknown listener": {
			func(d, l *handshake) { l.remoteStatus, l.keys.current = identity.StatusMember, &other }, ErrAuthFailed, ErrClosedByPeer,
		},
		"revoked at the listener": {
			func(d, l *handshake) { l.remoteStatus = identity.StatusRevoked }, ErrAuthFailed, identity.ErrRevoked,
		},
		"revoked at a member that it knows": {
			func(d, l *handshake) { d.remoteStatus, l.remoteStatus = identity.StatusMember, identity.StatusRevoked },
			ErrRevokedByPeer, identity.ErrRevoked,
		},
		"the dialer's token was replaced": {
			func(d, l *handshake) { l.rotated(other) }, ErrTokenReplaced, ErrTokenReplaced,
		},
		"the listener's token was replaced": {func(d, l *handshake) { d.rotated(other) }, ErrClosedByPeer, ErrAuthFailed},
		"member with a token of before": {
			func(d, l *handshake) {
				l.rotated(other)
				d.remoteStatus, l.remoteStatus = identity.StatusMember, identity.StatusMember
			},
			nil, nil,
		},
		"revoked at the dialer": {
			func(d, l *handshake) { d.remoteStatus = identity.StatusRevoked }, identity.ErrRevoked, errNoHello,
		},
		"another TLS session (a relayed one)": {
			func(d, l *handshake) { l.binding = []byte("another") }, ErrClosedByPeer, ErrAuthFailed,
		},
		"another dialer than TLS says":   {func(d, l *handshake) { d.local = d.remote }, ErrClosedByPeer, ErrAuthFailed},
		"another listener than TLS says": {func(d, l *handshake) { l.local = l.remote }, ErrClosedByPeer, ErrAuthFailed},
		"two dialers":                    {func(d, l *handshake) { l.role = roleDialer }, ErrBadProtocol, nil},
	} {
		t.Run(name, func(t *testing.T) {
			d, l := newHandshakePair(t)
			c.change(&d, &l)
			if name == "two dialers" {
				// Two dialers would both write first and deadlock, so use a stream that already holds a hello.
				hello := new(bytes.Buffer)
				require.NoError(t, writeFrame(hello, newHello(roleDialer, 0).encode()))
				_, err := d.run(readWriter{hello, io.Discard})
				require.ErrorIs(t, err, ErrBadProtocol)
				return
			}
			dialled, listened := runHandshake(d, l)
			if c.dialled == nil {
				require.NoError(t, dialled)
				require.NoError(t, listened)
				return
			}
			require.ErrorIs(t, dialled, c.dialled)
			require.ErrorIs(t, listened, c.listened)
		})
	}
}

func TestAdmission_RefusesASmallOrderKey(t *testing.T) {
	invalid, _ := identitytest.SmallOrder()
	d, l := newHandshakePair(t)
	d.local, l.remote = invalid, invalid
	_, listened := runHandshake(d, l)
	require.ErrorIs(t, listened, identity.ErrInvalidID)

	d, l = newHandshakePair(t)
	d.remote, l.local = invalid, invalid
	dialled, _ := runHandshake(d, l)
	require.ErrorIs(t, dialled, identity.ErrInvalidID)
}

// rotated replaces the token of one end.
func (h *handshake) rotated(key [32]byte) {
	h.keys = enrolmentKeys{
		epoch: h.keys.epoch + 1, current: &key, previous: append([][32]byte{*h.keys.current}, h.keys.previous...),
	}
}

type readWriter struct {
	io.Reader
	io.Writer
}

// frameRecorder records what one end writes.
type frameRecorder struct {
	io.ReadWriter
	frames [][]byte
}

func (t *frameRecorder) Write(b []byte) (int, error) {
	t.frames = append(t.frames, append([]byte(nil), b...))
	return t.ReadWriter.Write(b)
}

func TestAdmission_RejectsReplayedProof(t *testing.T) {
	d, l := newHandshakePair(t)
	a, b := net.Pipe()
	recorder := &frameRecorder{ReadWriter: a}
	done := make(chan error, 1)
	go func() { _, err := l.run(b); done <- err }()
	_, err := d.run(recorder)
	require.NoError(t, err)
	require.NoError(t, <-done)
	require.Len(t, recorder.frames, 3) // hello, proof, info

	a, b = net.Pipe()
	go func() { _, err := l.run(b); _ = b.Close(); done <- err }()
	go func() { _, _ = io.Copy(io.Discard, a) }()
	for _, frame := range recorder.frames[:2] {
		_, err := a.Write(frame)
		require.NoError(t, err)
	}
	require.ErrorIs(t, <-done, ErrAuthFailed)
}

func TestAdmission_RejectsReflectedProof(t *testing.T) {
	// The attacker has no key. It reflects the dialer's messages, with the role in the hello changed to listener.
	d, _ := newHandshakePair(t)
	a, b := net.Pipe()
	done := make(chan error, 1)
	go func() { _, err := d.run(a); _ = a.Close(); done <- err }()
	hello, err := readFrame(b)
	require.NoError(t, err)
	mirrored := append([]byte(nil), hello...)
	mirrored[len(admissionMagic)+1] = byte(roleListener)
	require.NoError(t, writeFrame(b, mirrored))
	proof, err := readFrame(b)
	require.NoError(t, err)
	require.NoError(t, writeFrame(b, proof))
	require.ErrorIs(t, <-done, ErrAuthFailed)
}

func TestAdmission_BindsProofToRole(t *testing.T) {
	d, _ := newHandshakePair(t)
	tr := transcript{
		Dialer: d.local, Listener: d.remote, DialerHello: []byte("d"), ListenerHello: []byte("l"), Binding: d.binding,
	}
	for _, prover := range []admissionRole{roleDialer, roleListener} {
		proof := tr.encodeProof(d.keys.current, prover)
		ok, err := tr.verifyProof(proof, d.keys.current, prover)
		require.NoError(t, err)
		require.True(t, ok)
		ok, err = tr.verifyProof(proof, d.keys.current, prover.other())
		require.NoError(t, err)
		require.False(t, ok)
	}
}

func TestAdmission_HidesInfoFromUnauthenticatedPeer(t *testing.T) {
	d, l := newHandshakePair(t)
	other := testToken(t).Network("a").EnrolmentKey()
	for _, unknownPeer := range []admissionRole{roleDialer, roleListener} {
		a, b := net.Pipe()
		dialled, listened := &frameRecorder{ReadWriter: a}, &frameRecorder{ReadWriter: b}
		dd, ll := d, l
		if unknownPeer == roleDialer {
			dd.keys.current, dd.remoteStatus = &other, identity.StatusMember // accepts any peer
		} else {
			ll.keys.current, ll.remoteStatus = &other, identity.StatusMember
		}
		done := make(chan error, 1)
		go func() { _, err := ll.run(listened); _ = b.Close(); done <- err }()
		_, err := dd.run(dialled)
		_ = a.Close()
		require.Error(t, errors.Join(err, <-done))
		msg := bytes.Join(listened.frames, nil)
		if unknownPeer == roleListener {
			msg = bytes.Join(dialled.frames, nil)
		}
		require.NotContains(t, string(msg), "berlin")
		if unknownPeer == roleDialer {
			require.NotContains(t, string(msg), "bonn")
		}
	}
}

func TestAdmission_RejectsInvalidHelloSilently(t *testing.T) {
	_, l := newHandshakePair(t)
	for name, bytes := range map[string][]byte{
		"oversized":         {0xff, 0xff},
		"one byte too long": {0x01, 0x01},
		"multistream":       []byte("\x13/multistream/1.0.0\n"),
		"empty":             {0, 0},
		"short":             {0, 1, 'm'},
		"older version":     append([]byte{0, byte(helloSize)}, hello{Version: 0, Role: roleDialer}.encode()...),
		"unknown role":      append([]byte{0, byte(helloSize)}, hello{Version: 1, Role: 'X'}.encode()...),
		"own role":          append([]byte{0, byte(helloSize)}, hello{Version: 1, Role: roleListener}.encode()...),
	} {
		t.Run(name, func(t *testing.T) {
			a, b := net.Pipe()
			done := make(chan error, 1)
			go func() { _, err := l.run(b); _ = b.Close(); done <- err }()
			_, _ = a.Write(bytes)
			answer, _ := io.ReadAll(a)
			require.Empty(t, answer)
			require.ErrorIs(t, <-done, ErrBadProtocol)
		})
	}
}

func TestAdmission_AcceptsHelloOfLaterVersion(t *testing.T) {
	d, l := newHandshakePair(t)
	a, b := net.Pipe()
	done := make(chan error, 1)
	go func() { _, err := l.run(b); done <- err }()
	later := hello{Version: 9, Role: roleDialer}
	ours := append(later.encode(), "something new"...)
	_, err := d.dial(a, ours)
	require.NoError(t, err)
	require.NoError(t, <-done)
}

// plainHost returns a stock libp2p host, with identify enabled.
func plainHost(t *testing.T) host.Host {
	h, err := libp2p.New(libp2p.ListenAddrStrings("/ip4/127.0.0.1/udp/0/quic-v1", "/ip4/127.0.0.1/tcp/0"),
		libp2p.DisableMetrics())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, h.Close()) })
	return h
}

func TestAdmission_RevealsNothingToStockLibp2p(t *testing.T) {
	for _, transport := range []string{"quic-v1", "tcp"} {
		t.Run("dials over "+transport, func(t *testing.T) {
			ours, unknownPeer := newTestHost(t, testToken(t).Network("a")), plainHost(t)
			sub, err := unknownPeer.EventBus().Subscribe([]any{
				new(event.EvtPeerIdentificationCompleted), new(event.EvtPeerIdentificationFailed),
			})
			require.NoError(t, err)
			defer sub.Close()
			// The stock host may consider itself connected, and start identify.
			_ = unknownPeer.Connect(testContext(t), ours.infoFor(transport))
			require.Eventually(t, func() bool { return len(unknownPeer.Network().Conns()) == 0 },
				testTimeout, 10*time.Millisecond)
			select {
			case e := <-sub.Out():
				require.IsType(t, event.EvtPeerIdentificationFailed{}, e)
			default:
			}
			requireNothingLearned(t, unknownPeer, ours.ID())
			require.Empty(t, ours.Peers())
			require.Eventually(t, func() bool { return ours.Refusals().Counts()["not_muster"] > 0 },
				testTimeout, 10*time.Millisecond)
		})
		t.Run("is dialled over "+transport, func(t *testing.T) {
			ours, unknownPeer := newTestHost(t, testToken(t).Network("a")), plainHost(t)
			ours.SetInfo(PeerInfo{Site: "berlin"})
			// The stock host responds with another protocol or resets the stream.
			require.Error(t, ours.Connect(testContext(t),
				(&testHost{Host: &Host{inner: unknownPeer, self: unknownPeer.ID()}}).infoFor(transport)))
			require.Empty(t, ours.Peers())
			requireNothingLearned(t, unknownPeer, ours.ID())
		})
	}
}

func requireNothingLearned(t *testing.T, unknownPeer host.Host, of peer.ID) {
	protocols, err := unknownPeer.Peerstore().GetProtocols(of)
	require.NoError(t, err)
	require.Empty(t, protocols)
	for _, key := range []string{"AgentVersion", "ProtocolVersion"} {
		_, err := unknownPeer.Peerstore().Get(of, key)
		require.Error(t, err)
	}
}

func TestAdmission_RejectsOtherTokenOrNetworkID(t *testing.T) {
	shared := testToken(t)
	ours := newTestHost(t, shared.Network("a"))
	for name, n := range map[string]token.Network{"token": testToken(t).Network("a"), "network_id": shared.Network("b")} {
		for _, transport := range []string{"quic-v1", "tcp"} {
			t.Run("other "+name+" over "+transport, func(t *testing.T) {
				other := newTestHost(t, n)
				require.ErrorContains(t, other.Connect(testContext(t), ours.infoFor(transport)), ErrClosedByPeer.Error())
				require.ErrorContains(t, ours.Connect(testContext(t), other.infoFor(transport)), ErrClosedByPeer.Error())
				require.Empty(t, ours.Peers())
				require.Empty(t, other.Peers())
			})
		}
	}
	require.Eventually(t, func() bool { return ours.Refusals().Counts()["auth_failed"] == 4 }, testTimeout, time.Millisecond)
}

func TestAdmission_BindsToTLSSessionOnBothTransports(t *testing.T) {
	n := testToken(t).Network("a")
	for _, transport := range []string{"quic-v1", "tcp"} {
		a, b := newTestHost(t, n), newTestHost(t, n)
		require.NoError(t, a.Connect(testContext(t), b.infoFor(transport)))
		a.eventually(t, "b", func() bool { return a.hasPeer(b.ID()) })
		b.eventually(t, "a", func() bool { return b.hasPeer(a.ID()) })
		binding := func(h *testHost, p peer.ID) []byte {
			var admitted *admittedConn
			require.True(t, h.inner.Network().ConnsToPeer(p)[0].As(&admitted))
			var secured securedConn = &quicAdmissionConn{CapableConn: admitted}
			if tcp := (*tlsConn)(nil); admitted.As(&tcp) {
				secured = tcp
			}
			got, err := secured.binding()
			require.NoError(t, err)
			return got
		}
		require.Len(t, binding(a, b.ID()), 32)
		require.Equal(t, binding(a, b.ID()), binding(b, a.ID()))
		require.NotEqual(t, make([]byte, 32), binding(a, b.ID()))
	}
}

// This is a slowloris attack over QUIC.
func TestAdmission_EvictsAndTimesOutIdleQUICPeers(t *testing.T) {
	n := testToken(t).Network("a")
	ours, member, joiner := newTestHost(t, n), newTestHost(t, n), newTestHost(t, n)
	ours.ledger.set(member.ID(), identity.StatusMember)
	limiter := ours.gate.limiter
	limiter.SetLimit(8, time.Hour)
	var silent []*quic.Conn
	for range 4 { // the limit for one address
		c, err := dialSilently(t, ours, testIdentity(t))
		require.NoError(t, err)
		silent = append(silent, c)
		require.Eventually(t, func() bool { return limiter.InUse() == len(silent) }, testTimeout, time.Millisecond)
	}
	require.NoError(t, member.Connect(testContext(t), ours.infoFor("quic-v1")), "a member bypasses the "+
		"connection limit")
	require.Error(t, joiner.Connect(testContext(t), ours.infoFor("quic-v1")))
	require.Equal(t, uint64(1), ours.Refusals().Counts()["too_many_connections"])

	limiter.SetLimit(8, 0)
	require.NoError(t, joiner.Connect(testContext(t), ours.infoFor("quic-v1")))
	for _, c := range silent { // the first is evicted for the joining node; the others time out
		select {
		case <-c.Context().Done():
		case <-time.After(testTimeout):
			require.Fail(t, "still connected")
		}
	}
	require.Eventually(t, func() bool { return limiter.InUse() == 0 }, testTimeout, time.Millisecond)
	require.Equal(t, uint64(len(silent)-1), ours.Refusals().Counts()["deadline"])
}

// dialSilently completes TLS, opens a stream and sends an incomplete hello.
func dialSilently(t *testing.T, to *testHost, as *identity.Identity) (*quic.Conn, error) {
	_, hostPort, err := manet.DialArgs(to.infoFor("quic-v1").Addrs[0])
	if err != nil {
		return nil, err
	}
	identity, err := libp2ptls.NewIdentity(as.PrivateKey())
	if err != nil {
		return nil, err
	}
	conf, _ := identity.ConfigForPeer("")
	conn, err := quic.DialAddr(testContext(t), hostPort, conf, &quic.Config{KeepAlivePeriod: time.Second})
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { _ = conn.CloseWithError(0, "") })
	if s, err := conn.OpenStreamSync(testContext(t)); err == nil {
		_, _ = s.Write([]byte{0}) // may already be closed
	}
	return conn, nil
}

func TestRefusals_RateLimitsLogging(t *testing.T) {
	var log bytes.Buffer
	n := testToken(t)
	ours := newTestHost(t, n.Network("a"), func(c *HostConfig) { c.Log = slog.New(slog.NewTextHandler(&log, nil)) })
	other := newTestHost(t, n.Network("b"))
	for range 5 {
		require.Error(t, other.Connect(testContext(t), ours.infoFor("quic-v1")))
	}
	require.Eventually(t, func() bool { return ours.Refusals().Counts()["auth_failed"] == 5 }, testTimeout, time.Millisecond)
	require.NoError(t, ours.Close())
	require.Equal(t, 1, bytes.Count(log.Bytes(), []byte("auth_failed")))
	require.Contains(t, log.String(), other.ID().String())
}

// pipeConn is a securedConn over a pipe. It ignores Close, so a handshake can finish after its context is cancelled.
type pipeConn struct {
	net.Conn
	remote     peer.ID
	tlsBinding []byte
}

func (c pipeConn) RemotePeer() peer.ID      { return c.remote }
func (c pipeConn) Close() error             { return nil }
func (c pipeConn) CloseWrite() error        { return nil }
func (c pipeConn) binding() ([]byte, error) { return c.tlsBinding, nil }

func (c pipeConn) RemoteMultiaddr() multiaddr.Multiaddr {
	return multiaddr.StringCast("/ip4/127.0.0.1/tcp/1")
}

func (c pipeConn) channel(context.Context, admissionRole) (channel, error) { return c, nil }

// libp2p cancels the other dials of a peer with its own cause once one has succeeded.
func TestAdmission_CountsSupersededDialAsCancelled(t *testing.T) {
	network := testToken(t).Network("a")
	dialer, key := newTestHost(t, network), network.EnrolmentKey()
	_, listener := newHandshakePair(t)
	listener.remote, listener.keys.current = dialer.ID(), &key
	ours, theirs := net.Pipe()
	listened := make(chan error, 1)
	go func() {
		_, err := listener.run(theirs)
		_ = theirs.Close()
		listened <- err
	}()

	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(errors.New("concurrent dial successful"))
	conn := pipeConn{Conn: ours, remote: listener.local, tlsBinding: listener.binding}
	_, err := dialer.gate.admit(ctx, conn, roleDialer)
	_ = ours.Close()
	require.NoError(t, <-listened)
	require.ErrorIs(t, err, context.Canceled)
	require.Equal(t, map[string]uint64{"cancelled": 1}, dialer.Refusals().Counts())
}

// TestAdmission_MatchesVectors pins the wire format for other implementations, and for versions of Muster that run side by
// side.
func TestAdmission_MatchesVectors(t *testing.T) {
	type vector struct {
		Comment, Key, Dialer, Listener, DialerHello, ListenerHello, Binding, DialerProof, ListenerProof, Greeting string
	}
	key := [32]byte{1, 2, 3}
	tr := transcript{
		Dialer: identitytest.PeerID(t, 1), Listener: identitytest.PeerID(t, 2),
		DialerHello:   hello{Version: 1, Role: roleDialer, Epoch: 7, Nonce: [32]byte{0xaa}}.encode(),
		ListenerHello: hello{Version: 1, Role: roleListener, Epoch: 7, Nonce: [32]byte{0xbb}}.encode(),
		Binding:       bytes.Repeat([]byte{0xcc}, 32),
	}
	got := []vector{{
		Comment: "all in hexadecimal; IDs are binary peer IDs, hellos and proofs without their frames",
		Key:     hex.EncodeToString(key[:]), Dialer: hex.EncodeToString([]byte(tr.Dialer)),
		Listener: hex.EncodeToString([]byte(tr.Listener)), DialerHello: hex.EncodeToString(tr.DialerHello),
		ListenerHello: hex.EncodeToString(tr.ListenerHello), Binding: hex.EncodeToString(tr.Binding),
		DialerProof:   hex.EncodeToString(tr.encodeProof(&key, roleDialer)),
		ListenerProof: hex.EncodeToString(tr.encodeProof(&key, roleListener)),
		Greeting: hex.EncodeToString(infoMessage{
			PeerInfo: PeerInfo{"berlin", 3}, Instance: 4, Sequence: 5,
		}.encode()),
	}}
	path := filepath.Join("testdata", "admission-vectors.json")
	if os.Getenv("UPDATE_GOLDEN") != "" {
		b, err := json.MarshalIndent(got, "", "  ")
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(path, append(b, '\n'), 0o644))
	}
	b, err := os.ReadFile(path)
	require.NoError(t, err)
	var want []vector
	require.NoError(t, json.Unmarshal(b, &want))
	require.Equal(t, want, got)
}

func FuzzAdmission(f *testing.F) {
	key := [32]byte{1}
	var script bytes.Buffer
	require.NoError(f, writeFrame(&script, newHello(roleDialer, 0).encode(), make([]byte, proofSize),
		infoMessage{}.encode()))
	f.Add(script.Bytes(), true)
	f.Add([]byte("\x13/multistream/1.0.0\n"), false)
	random := make([]byte, 300)
	rand.Read(random)
	f.Add(random, true)
	f.Fuzz(func(t *testing.T, script []byte, listens bool) {
		h := handshake{role: roleDialer, local: "a", remote: "b", keys: enrolmentKeys{current: &key}}
		if listens {
			h.role = roleListener
		}
		// Without the key, no input can pass admission, because the nonces are unpredictable.
		var msg bytes.Buffer
		_, err := h.run(readWriter{bytes.NewReader(script), &msg})
		require.Error(t, err)
		require.LessOrEqual(t, msg.Len(), 2+helloSize+2+proofSize)
	})
}

func FuzzDecodeInfoMessage(f *testing.F) {
	f.Add(infoMessage{PeerInfo: PeerInfo{"berlin", 3}}.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := decodeInfoMessage(b)
		if err != nil {
			return
		}
		again, err := decodeInfoMessage(s.encode())
		require.NoError(t, err)
		require.Equal(t, s, again)
	})
}
