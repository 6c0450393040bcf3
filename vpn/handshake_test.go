package vpn

import (
	"context"
	"crypto/ecdh"
	"crypto/hkdf"
	"crypto/rand"
	"encoding/binary"
	"hash"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/blake2s"
	"golang.org/x/crypto/chacha20poly1305"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// fakeRelay connects two PathManagers. The other end serves each stream once up is closed.
type fakeRelay struct {
	up    chan struct{}
	other **PathManager
	id    string // this end's ID
}

func (m fakeRelay) IsConnected(string) bool { return true }
func (m fakeRelay) IsNeighbour(string) bool { return true }
func (fakeRelay) RequestConn(string)        {}

func (m fakeRelay) Open(context.Context, string) (io.WriteCloser, error) {
	r, w := io.Pipe()
	go func() {
		<-m.up
		_ = (*m.other).Serve(m.id, r) // returns when w is closed
	}()
	return w, nil
}

// A machine without an RTC battery boots with its clock in the past, and WireGuard rejects its handshakes as replays.
func TestPathManager_RecoversPeerAfterClockRollback(t *testing.T) {
	s := newSite(t)
	s.a.do(t, func() error { return s.va.Apply(s.configA(endpointB)) })
	s.b.do(t, func() error { return s.vb.Apply(s.configB()) })
	s.connect(t)
	s.echo(t)
	gone := s.configA()
	gone.Port, gone.Peers = DefaultPort+1, nil
	s.a.do(t, func() error { return s.va.Apply(gone) })
	// Make B's latest timestamp from A one hour in the future.
	var socket *net.UDPConn
	s.a.do(t, func() (err error) {
		socket, err = net.DialUDP("udp4", net.UDPAddrFromAddrPort(endpointA), net.UDPAddrFromAddrPort(endpointB))
		return err
	})
	answer := make([]byte, 1500)
	// Retry, because WireGuard accepts no second handshake from a peer within 20 ms.
	require.Eventually(t, func() bool {
		ahead := time.Now().Add(time.Hour)
		_, err := socket.Write(handshakeInitiation(t, s.keyA, s.keyB.PublicKey(), ahead))
		require.NoError(t, err)
		require.NoError(t, socket.SetReadDeadline(time.Now().Add(time.Second)))
		for err == nil && answer[0] != 2 { // wait for B's handshake response, skipping packets of the old session
			_, err = socket.Read(answer)
		}
		return answer[0] == 2
	}, 10*time.Second, 50*time.Millisecond)
	require.NoError(t, socket.Close())

	s.a.do(t, func() error { return s.va.Apply(s.configA(endpointB)) })
	var pa, pb *PathManager
	up := make(chan struct{})
	s.a.do(t, func() (err error) {
		pa, err = StartPathManager(PathManagerConfig{VPN: s.va, Relay: fakeRelay{up, &pb, "a"}})
		return err
	})
	t.Cleanup(func() { require.NoError(t, pa.Close()) })
	s.b.do(t, func() (err error) {
		pb, err = StartPathManager(PathManagerConfig{VPN: s.vb, Relay: fakeRelay{up, &pa, "b"}})
		return err
	})
	t.Cleanup(func() { require.NoError(t, pb.Close()) })
	close(up)
	s.waitHandshake(t)
	s.echo(t)

	proxies := func() (n int) {
		pa.mu.Lock()
		defer pa.mu.Unlock()
		for _, peer := range pa.peers {
			if peer.proxy != nil {
				n++
			}
		}
		return n
	}
	require.NotNil(t, pa.proxyFor("b")) // already exists if A sent its reset request through the mesh
	require.Positive(t, proxies())
	require.Eventually(t, func() bool {
		s.a.do(t, func() error { pa.tick(t.Context(), time.Now().Add(2*relayIdleTimeout)); return nil })
		return proxies() == 0
	}, 10*time.Second, 100*time.Millisecond, "what nobody needs any more costs nothing")
	s.echo(t)
}

// handshakeInitiation returns WireGuard's first message (whitepaper §5.4.2) with the given timestamp.
func handshakeInitiation(t *testing.T, from, to wgtypes.Key, at time.Time) []byte {
	t.Helper()
	sum := func(parts ...[]byte) []byte {
		h := blake2s.Sum256(slices.Concat(parts...))
		return h[:]
	}
	newHash := func() hash.Hash {
		h, err := blake2s.New256(nil)
		require.NoError(t, err)
		return h
	}
	chain := sum([]byte("Noise_IKpsk2_25519_ChaChaPoly_BLAKE2s"))
	transcript := sum(sum(chain, []byte("WireGuard v1 zx2c4 Jason@zx2c4.com")), to[:])
	mix := func(secret []byte) (key []byte) {
		out, err := hkdf.Key(newHash, secret, chain, "", 2*blake2s.Size)
		require.NoError(t, err)
		chain = out[:blake2s.Size]
		return out[blake2s.Size:]
	}
	seal := func(key, plain []byte) []byte {
		aead, err := chacha20poly1305.New(key)
		require.NoError(t, err)
		sealed := aead.Seal(nil, make([]byte, aead.NonceSize()), plain, transcript)
		transcript = sum(transcript, sealed)
		return sealed
	}
	static, err := ecdh.X25519().NewPrivateKey(from[:])
	require.NoError(t, err)
	ephemeral, err := ecdh.X25519().GenerateKey(rand.Reader)
	require.NoError(t, err)
	peer, err := ecdh.X25519().NewPublicKey(to[:])
	require.NoError(t, err)
	shared := func(k *ecdh.PrivateKey) []byte {
		secret, err := k.ECDH(peer)
		require.NoError(t, err)
		return secret
	}

	public := ephemeral.PublicKey().Bytes()
	mix(public)
	transcript = sum(transcript, public)
	sealedStatic := seal(mix(shared(ephemeral)), static.PublicKey().Bytes())
	timestamp := binary.BigEndian.AppendUint64(nil, 0x400000000000000a+uint64(at.Unix()))
	timestamp = binary.BigEndian.AppendUint32(timestamp, uint32(at.Nanosecond()))
	sealedTime := seal(mix(shared(static)), timestamp)

	message := slices.Concat([]byte{1, 0, 0, 0}, []byte{7, 7, 7, 7}, public, sealedStatic, sealedTime)
	mac, err := blake2s.New128(sum([]byte("mac1----"), to[:]))
	require.NoError(t, err)
	mac.Write(message)
	return slices.Concat(message, mac.Sum(nil), make([]byte, blake2s.Size128))
}
