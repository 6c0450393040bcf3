package relay

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"math"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gorilla/websocket"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-yamux/v5"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/roster"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/p2p/witness"
)

func testSpec(t testing.TB, key string) witness.Spec {
	spec, err := witness.ParseRelaySpec("relay1-" + strings.Repeat(key, 26) + "@r1.example:443")
	require.NoError(t, err)
	return spec
}

// newTestServer returns a relay without a witness, whose roster pins the machines of these tests.
func newTestServer(t testing.TB) *Server {
	s := newServer(testSpec(t, "a"), slog.New(slog.DiscardHandler))
	nodes := []peer.ID{identitytest.FromSeed(t, 1).ID(), identitytest.PeerID(t, 1)}
	s.roster.Store(roster.NewIndex(roster.Roster{Sites: []roster.Site{{Keys: []token.SiteKey{"shop"}, Nodes: nodes}}}))
	return s
}

func signedHello(t testing.TB, relay witness.Spec, nonce string) hello {
	key := identitytest.FromSeed(t, 1)
	h := hello{
		Op: opRegister, ID: key.ID(), Address: relay.Address,
		Registration: Registration{Callers: []peer.ID{identitytest.PeerID(t, 2)}, Tag: "tag", Counter: 7},
	}
	transcript := h.transcript(relay.Key(), nonce)
	var err error
	h.Signature, err = key.Sign(helloContext, transcript)
	require.NoError(t, err)
	return h
}

// Recovery images depend on these bytes. Never change the file; add a new path instead.
func TestProtocol_MatchesFrozenVectors(t *testing.T) {
	id := identitytest.PeerID(t, 2)
	got, err := json.MarshalIndent(map[string]any{
		"path": path, "challenge": challenge{Nonce: "NONCE"}, "register": signedHello(t, testSpec(t, "a"), "NONCE"),
		"unsigned_call": hello{Op: opCall, ID: id, Machine: id}, "unsigned_list": hello{Op: opList, ID: id},
		"accepted": reply{}, "rejected": reply{Error: ErrAbsent},
		"listed": reply{Machines: []Machine{{ID: id, Tag: "tag", Counter: 7, Source: netip.MustParseAddr("192.0.2.1")}}},
		"errors": []Error{ErrAbsent, ErrRefused, ErrDenied, ErrFull, ErrUnlisted, ErrAddress, ErrInvalid},
	}, "", "  ")
	require.NoError(t, err)
	want, err := os.ReadFile("testdata/vectors.json")
	require.NoError(t, err)
	require.JSONEq(t, string(want), string(got))
}

func TestServer_RejectsReplayedOrAlteredHello(t *testing.T) {
	own := testSpec(t, "a")
	server := newTestServer(t)
	defer server.Close()
	web := httptest.NewServer(server.handler(http.NotFoundHandler()))
	defer web.Close()
	for name, c := range map[string]struct {
		change func(h *hello, nonce string)
		want   Error
	}{
		"unchanged":          {func(*hello, string) {}, ""},
		"replayed":           {func(h *hello, _ string) { *h = signedHello(t, own, "earlier") }, ErrInvalid},
		"from another relay": {func(h *hello, nonce string) { *h = signedHello(t, testSpec(t, "i"), nonce) }, ErrInvalid},
		"another operation":  {func(h *hello, _ string) { h.Op = opList }, ErrInvalid},
		"another ID":         {func(h *hello, _ string) { h.ID = identitytest.PeerID(t, 3) }, ErrInvalid},
		"without address":    {func(h *hello, _ string) { h.Address = "" }, ErrInvalid},
		"added roster":       {func(h *hello, _ string) { h.Roster = []byte("{}") }, ErrInvalid},
		"long tag":           {func(h *hello, _ string) { h.Registration.Tag = strings.Repeat("x", MaxTagLen+1) }, ErrInvalid},
	} {
		ws, response, err := websocket.DefaultDialer.Dial("ws://"+web.Listener.Addr().String()+path, nil)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		conn := newConn(ws)
		var ch challenge
		require.NoError(t, conn.receive(&ch, maxMessageSize))
		h := signedHello(t, own, ch.Nonce)
		c.change(&h, ch.Nonce)
		require.NoError(t, conn.send(h))
		var r reply
		require.NoError(t, conn.receive(&r, maxMessageSize))
		require.Equal(t, c.want, r.Error, name)
		require.NoError(t, conn.Close())
	}
}

// Any site can register machines that name a user. If they made the list too long, it would hide all others.
func TestList_FitsWhateverMachinesRegister(t *testing.T) {
	longest := netip.MustParseAddr("ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff")
	for c := range rune(256) {
		r := Registration{Tag: strings.Repeat(string(c), MaxTagLen/len(string(c)))}
		entry, err := json.Marshal(Machine{
			ID: identitytest.PeerID(t, 1), Tag: r.Tag, Counter: math.MaxUint64,
			Source: longest, Duplicate: longest, Error: ErrUnlisted,
		})
		require.NoError(t, err)
		if r.isValid() {
			require.Less(t, (len(entry)+1)*(maxMachines+maxRejections), maxListSize, "%q", c)
		}
	}
}

func TestServer_DropsSilentMachine(t *testing.T) {
	own := testSpec(t, "a")
	h := signedHello(t, own, "")
	synctest.Test(t, func(t *testing.T) {
		server := newTestServer(t)
		defer server.Close()
		near, far := net.Pipe()
		pipes := &Listener{calls: make(chan net.Conn, 1)}
		pipes.ctx, pipes.cancel = context.WithCancel(t.Context())
		pipes.calls <- far
		web := &http.Server{Handler: server.handler(nil)}
		defer web.Close()
		go func() { _ = web.Serve(pipes) }()
		dialer := websocket.Dialer{NetDial: func(string, string) (net.Conn, error) { return near, nil }}
		ws, response, err := dialer.Dial("ws://relay"+path, nil)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		_, err = Client{Key: identitytest.FromSeed(t, 1)}.exchange(newConn(ws), own, h)
		require.NoError(t, err)
		go func() { _, _ = io.Copy(io.Discard, near) }() // a router that has forgotten the connection

		time.Sleep(pingInterval + pingTimeout)
		require.Len(t, server.list(h.Registration.Callers[0]), 1)
		time.Sleep(idleTimeout)
		require.Empty(t, server.list(h.Registration.Callers[0]))
		require.Zero(t, server.machineSlots.InUse())
	})
}

// The machine has changed its address, so its old session is silent. That is no second machine.
func TestServer_ReplacesSilentSession(t *testing.T) {
	id, anna := identitytest.PeerID(t, 1), identitytest.PeerID(t, 2)
	synctest.Test(t, func(t *testing.T) {
		server := newTestServer(t)
		defer server.Close()
		connect := func(source string) *machine {
			near, router := net.Pipe()
			go func() { _, _ = io.Copy(io.Discard, router) }()
			session, err := yamux.Server(near, muxConfig(false), nil)
			require.NoError(t, err)
			m := &machine{session: session, source: netip.MustParseAddr(source)}
			m.registration.Callers = []peer.ID{anna}
			server.add(id, m)
			return m
		}
		old, current := connect("192.0.2.1"), connect("192.0.2.2")
		defer current.session.Close()
		want := []Machine{{ID: id, Source: current.source}}
		require.Equal(t, want, server.list(anna))
		<-old.session.CloseChan()
		server.remove(id, old)
		require.Equal(t, want, server.list(anna))
	})
}

func TestServer_BoundsAndForgetsRejections(t *testing.T) {
	anna := identitytest.PeerID(t, 1)
	synctest.Test(t, func(t *testing.T) {
		server := newTestServer(t)
		defer server.Close()
		flood := func(source byte) {
			for range 2 * maxRejectionsPerSource {
				from := netip.AddrFrom4([4]byte{192, 0, 2, source})
				server.recordRejection(peer.ID(rand.Text()), rejection{
					Registration{Callers: []peer.ID{anna}}, from, ErrUnlisted, time.Now(),
				})
			}
		}
		flood(0)
		require.Len(t, server.list(anna), maxRejectionsPerSource)
		for source := range byte(2 * maxRejections / maxRejectionsPerSource) {
			flood(source)
		}
		require.Len(t, server.list(anna), maxRejections)
		time.Sleep(rejectionLifetime + time.Second)
		require.Empty(t, server.list(anna))
	})
}

func FuzzDecode(f *testing.F) {
	valid, err := json.Marshal(signedHello(f, testSpec(f, "a"), "NONCE"))
	require.NoError(f, err)
	f.Add(valid)
	f.Add([]byte(`{"error":"\u001b[2J","machines":[{"tag":"\u001b[2J","source":"::1"}]}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		var h hello
		if decode(bytes.NewReader(text), &h, maxMessageSize) == nil {
			h.transcript("", "")
		}
		var r reply
		if decode(bytes.NewReader(text), &r, maxListSize) == nil {
			require.NotContains(t, r.Error.Error(), "\x1b")
			for _, m := range r.Machines {
				require.NotContains(t, m.Tag, "\x1b")
			}
		}
	})
}

func TestListener_RetriesForeverWithBoundedBackoff(t *testing.T) {
	client := Client{Key: identitytest.FromSeed(t, 1)}
	synctest.Test(t, func(t *testing.T) {
		var attempts []time.Time
		client.Proxy = func(*http.Request) (*url.URL, error) {
			attempts = append(attempts, time.Now())
			return nil, errors.New("offline")
		}
		l := NewListener(client, []witness.Spec{testSpec(t, "a")}, nil)
		l.Register(Registration{})
		time.Sleep(24 * time.Hour)
		require.NoError(t, l.Close())
		require.Less(t, attempts[2].Sub(attempts[0]), 30*time.Second)
		require.InDelta(t, 24*time.Hour/(maxBackoff/2), len(attempts), 150)
		for i := range attempts[1:] {
			require.Less(t, attempts[i+1].Sub(attempts[i]), maxBackoff)
		}
	})
}

func TestListener_NoticesSilentlyDroppedConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, router := net.Pipe()
		go func() { _, _ = io.Copy(io.Discard, router) }()
		start := time.Now()
		err := NewListener(Client{}, nil, nil).serve(t.Context(), watch(near), nil, &keepalive{})
		require.ErrorIs(t, err, yamux.ErrTimeout)
		require.LessOrEqual(t, time.Since(start)+minBackoff, 130*time.Second)
	})
}

func TestListener_LimitsCallsFromHostileRelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		hostile, err := yamux.Server(far, nil, nil)
		require.NoError(t, err)
		l := NewListener(Client{}, nil, nil)
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { _ = l.serve(ctx, watch(near), nil, &keepalive{}) })
		flood := func() (accepted int) {
			for range 200 {
				_, err := hostile.OpenStream(ctx)
				require.NoError(t, err)
				synctest.Wait()
				select {
				case <-l.calls:
					accepted++
				default:
				}
			}
			return accepted
		}
		require.Equal(t, callBurst, flood())
		time.Sleep(time.Second)
		require.Equal(t, callRate, flood())
		time.Sleep(time.Minute)
		require.Equal(t, maxCallsPerMachine-callBurst-callRate, flood())
		cancel()
		wg.Wait()
		require.NoError(t, hostile.Close())
	})
}

func TestVerifyChain_ToleratesSlowClockButNotExpiryOrOtherName(t *testing.T) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(t, err)
	issued := clockFloor.AddDate(3, 0, 0)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), DNSNames: []string{"r1.example"}, NotBefore: issued, NotAfter: issued.AddDate(0, 3, 0),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(t, err)
	certificate, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	chain, roots := []*x509.Certificate{certificate}, x509.NewCertPool()
	roots.AddCert(certificate)
	require.NoError(t, verifyChain(chain, "r1.example", roots, time.Unix(0, 0)))
	require.Error(t, verifyChain(chain, "r2.example", roots, time.Unix(0, 0)))
	require.Error(t, verifyChain(chain, "r1.example", roots, issued.AddDate(1, 0, 0)))
}
