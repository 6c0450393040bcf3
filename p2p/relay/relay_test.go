package relay_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/multiformats/go-multiaddr"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/muster-edge/muster/internal/fetch"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/relay/relaytest"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/p2p/witness"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const echoProtocol = "/test/echo"

func newKey(t testing.TB) *identity.Identity {
	key, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: "env:test"})
	require.NoError(t, err)
	return key
}

func pinned(r *relaytest.Relay, key *identity.Identity) *identity.Identity {
	r.Pin(key.ID())
	return key
}

func eventually(t testing.TB, ok func() bool) {
	t.Helper()
	require.Eventually(t, ok, time.Minute, 5*time.Millisecond)
}

func newHost(t testing.TB, cfg p2p.HostConfig) *p2p.Host {
	cfg.Listen = []netip.Addr{netip.MustParseAddr("127.0.0.1")}
	host, err := p2p.NewHost(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, host.Close()) })
	return host
}

func only(id peer.ID, status identity.MembershipStatus) func(peer.ID) identity.MembershipStatus {
	return func(p peer.ID) identity.MembershipStatus {
		if p == id {
			return status
		}
		return identity.StatusUnknown
	}
}

func allMembers(peer.ID) identity.MembershipStatus { return identity.StatusMember }

func echo(s network.Stream) {
	_, _ = io.Copy(s, s)
	_ = s.Close()
}

func register(t testing.TB, client relay.Client, caller peer.ID, specs ...witness.Spec) *relay.Listener {
	l := relay.NewListener(client, specs, nil)
	l.SetBackoff(50 * time.Millisecond)
	l.Register(relay.Registration{Callers: []peer.ID{caller}})
	t.Cleanup(func() { require.NoError(t, l.Close()) })
	return l
}

// startMachine starts a host without a token or a ledger that echoes for one user.
func startMachine(t testing.TB, client relay.Client, user peer.ID, specs ...witness.Spec) *relay.Listener {
	l := register(t, client, user, specs...)
	host := newHost(t, p2p.HostConfig{
		Identity: client.Key, RelayListener: l, MembershipStatus: only(user, identity.StatusUser),
	})
	host.Handle(echoProtocol, p2p.AccessUser, echo)
	return l
}

func newLaptop(t testing.TB, key *identity.Identity, dialer p2p.RelayDialer) *p2p.Host {
	return newHost(t, p2p.HostConfig{Identity: key, RelayDialer: dialer, MembershipStatus: allMembers})
}

// callAndEcho connects unless it is connected, and sends text to the machine and back.
func callAndEcho(ctx context.Context, from *p2p.Host, to peer.ID, text []byte, relaySpecs ...string) error {
	if err := from.Connect(ctx, peer.AddrInfo{ID: to, Addrs: relay.Addrs(relaySpecs)}); err != nil {
		return err
	}
	s, err := from.Open(ctx, to, echoProtocol)
	if err != nil {
		return err
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	defer s.Close()
	wg.Go(func() { _, _ = s.Write(text); _ = s.CloseWrite() })
	echoed, err := io.ReadAll(s)
	if err == nil && !bytes.Equal(text, echoed) {
		err = errors.New("the echo differs")
	}
	return err
}

func list(t testing.TB, key *identity.Identity, r *relaytest.Relay) []relay.Machine {
	machines, err := relay.Client{Key: key}.List(t.Context(), r.Spec.String())
	require.NoError(t, err)
	return machines
}

func waitListed(t testing.TB, key *identity.Identity, r *relaytest.Relay, n int) {
	t.Helper()
	eventually(t, func() bool { return len(list(t, key, r)) == n })
}

func waitError(t testing.TB, l *relay.Listener) error {
	t.Helper()
	eventually(t, func() bool { return l.Status()[0].Err != nil })
	return l.Status()[0].Err
}

func TestRelay_ListsAndCallsMachineWithoutToken(t *testing.T) {
	r, machine, anna, bob := relaytest.Start(t), newKey(t), newKey(t), newKey(t)
	l := startMachine(t, relay.Client{Key: pinned(r, machine)}, anna.ID(), r.Spec)
	waitListed(t, anna, r, 1)
	require.Empty(t, list(t, bob, r))

	laptop := newLaptop(t, anna, relay.Client{Key: anna})
	large := bytes.Repeat([]byte(rand.Text()), 80_000) // many windows, and more than the witness's read limit
	require.NoError(t, callAndEcho(t.Context(), laptop, machine.ID(), large, r.Spec.String()))
	_, err := relay.Client{Key: bob}.Call(t.Context(), r.Spec.String(), machine.ID())
	require.ErrorIs(t, err, relay.ErrRefused)
	_, err = relay.Client{Key: anna}.Call(t.Context(), r.Spec.String(), bob.ID())
	require.ErrorIs(t, err, relay.ErrAbsent)

	callers := []peer.ID{bob.ID()}
	for i := range relay.MaxCallers - 1 {
		callers = append(callers, identitytest.PeerID(t, i))
	}
	for counter := range uint64(20) {
		l.Register(relay.Registration{Callers: callers, Tag: "shop", Counter: counter})
		eventually(t, func() bool { all := list(t, bob, r); return len(all) == 1 && all[0].Counter == counter })
	}
	require.Equal(t, []relay.Machine{
		{ID: machine.ID(), Tag: "shop", Counter: 19, Source: netip.MustParseAddr("127.0.0.1")},
	}, list(t, bob, r))
	require.Empty(t, list(t, anna, r))
	require.True(t, laptop.IsConnected(machine.ID()), "updates keep the session")

	l.Unregister()
	waitListed(t, bob, r, 0)
	require.False(t, l.Status()[0].Connected)
	l.Register(relay.Registration{Callers: callers})
	waitListed(t, bob, r, 1)
}

func TestRelay_KeepsConcurrentCommandsOfOneUser(t *testing.T) {
	systemtest.Slow(t)
	t.Parallel()
	r, machine, anna := relaytest.Start(t), newKey(t), newKey(t)
	if machine.ID() > anna.ID() { // the smaller ID closes duplicates
		machine, anna = anna, machine
	}
	startMachine(t, relay.Client{Key: pinned(r, machine)}, anna.ID(), r.Spec)
	waitListed(t, anna, r, 1)
	first, second := newLaptop(t, anna, relay.Client{Key: anna}), newLaptop(t, anna, relay.Client{Key: anna})
	require.NoError(t, callAndEcho(t.Context(), first, machine.ID(), nil, r.Spec.String()))
	require.NoError(t, callAndEcho(t.Context(), second, machine.ID(), nil, r.Spec.String()))
	require.Never(t, func() bool { return !first.IsConnected(machine.ID()) || !second.IsConnected(machine.ID()) },
		3*time.Second, 100*time.Millisecond)
}

func TestRelay_RejectsUnlistedAndDeniedKeys(t *testing.T) {
	r, anna, unlisted, stolen := relaytest.Start(t), newKey(t), newKey(t), newKey(t)
	r.Deny(pinned(r, stolen).ID())
	r.Stop()
	r.Start()
	require.ErrorIs(t, waitError(t, register(t, relay.Client{Key: unlisted}, anna.ID(), r.Spec)), relay.ErrUnlisted)
	require.ErrorIs(t, waitError(t, register(t, relay.Client{Key: stolen}, anna.ID(), r.Spec)), relay.ErrDenied)
	listed := list(t, anna, r)
	require.Len(t, listed, 1)
	require.Equal(t, relay.ErrUnlisted, listed[0].Error)
	_, err := relay.Client{Key: anna}.Call(t.Context(), r.Spec.String(), unlisted.ID())
	require.ErrorIs(t, err, relay.ErrAbsent)
	_, err = relay.Client{Key: anna}.Call(t.Context(), r.Spec.String(), stolen.ID())
	require.ErrorIs(t, err, relay.ErrRevoked)

	_, err = relay.Client{Key: stolen}.List(t.Context(), r.Spec.String())
	require.ErrorIs(t, err, relay.ErrDenied)
	_, err = relay.Client{Key: stolen}.Call(t.Context(), r.Spec.String(), anna.ID())
	require.ErrorIs(t, err, relay.ErrDenied)
	_, err = relay.Client{Key: anna}.List(t.Context(), witness.Spec{Address: r.Listen}.Relay().String())
	require.ErrorContains(t, err, "another key")
}

func TestListener_ReturnsAfterRelayStartsLateOrRestarts(t *testing.T) {
	r, anna := relaytest.Start(t), newKey(t)
	var keys []*identity.Identity
	for range 10 {
		keys = append(keys, pinned(r, newKey(t)))
	}
	r.Stop()
	for _, key := range keys {
		require.Error(t, waitError(t, register(t, relay.Client{Key: key}, anna.ID(), r.Spec)))
	}
	for range 2 {
		r.Start()
		waitListed(t, anna, r, 10)
		r.Stop()
	}
}

func TestRelay_ReportsSecondMachineWithSameKeyUntilItLeaves(t *testing.T) {
	r, machine, anna := relaytest.Start(t), newKey(t), newKey(t)
	startMachine(t, relay.Client{Key: pinned(r, machine)}, anna.ID(), r.Spec)
	waitListed(t, anna, r, 1)
	clone := register(t, relay.Client{Key: pinned(r, machine)}, anna.ID(), r.Spec) // accepts no call
	eventually(t, func() bool { return list(t, anna, r)[0].Duplicate.IsValid() })
	laptop := newLaptop(t, anna, relay.Client{Key: anna})
	require.NoError(t, callAndEcho(t.Context(), laptop, machine.ID(), []byte("x"), r.Spec.String()))

	clone.Unregister()
	eventually(t, func() bool { return !list(t, anna, r)[0].Duplicate.IsValid() })
	require.True(t, laptop.IsConnected(machine.ID()))
}

func TestRelay_ClosesCallOfNewlyDeniedKey(t *testing.T) {
	r, machine, carol := relaytest.Start(t), newKey(t), newKey(t)
	l := startMachine(t, relay.Client{Key: pinned(r, machine)}, carol.ID(), r.Spec)
	waitListed(t, carol, r, 1)
	laptop := newLaptop(t, carol, relay.Client{Key: carol})
	require.NoError(t, callAndEcho(t.Context(), laptop, machine.ID(), nil, r.Spec.String()))
	r.Deny(carol.ID())
	eventually(t, func() bool { return !laptop.IsConnected(machine.ID()) })
	require.True(t, l.Status()[0].Connected)
}

func TestRelay_FindsMachineByTagWithoutRevealingItsAddress(t *testing.T) {
	r, machine, anna, bob := relaytest.Start(t), newKey(t), newKey(t), newKey(t)
	l := register(t, relay.Client{Key: pinned(r, machine)}, anna.ID(), r.Spec)
	l.Register(relay.Registration{Callers: []peer.ID{anna.ID()}, Tag: "shop"})
	eventually(t, func() bool { all := list(t, anna, r); return len(all) == 1 && all[0].Tag == "shop" })
	find := func(key *identity.Identity, tags ...string) []relay.Machine {
		found, _, err := relay.Client{Key: key}.Find(t.Context(), r.Spec.String(), tags)
		require.NoError(t, err)
		return found
	}
	require.Equal(t, []relay.Machine{{ID: machine.ID(), Tag: "shop", Error: relay.ErrRefused}}, find(bob, "x", "shop"))
	require.Empty(t, find(bob, "x"))
	require.Empty(t, find(anna, "shop"))
}

// startProxy starts a proxy that requires a login, and connects every tunnel to target.
func startProxy(t *testing.T, target string) *url.URL {
	var tunnels sync.WaitGroup
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tunnels.Add(1)
		defer tunnels.Done()
		client, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer client.Close()
		r.Header.Set("Authorization", r.Header.Get("Proxy-Authorization"))
		if _, password, _ := r.BasicAuth(); r.Method != http.MethodConnect || password != "hunter2" {
			_, _ = io.WriteString(client, "HTTP/1.1 407\r\n\r\n") // without a reason phrase
			return
		}
		server, err := net.Dial("tcp", target)
		if err != nil {
			return
		}
		_, _ = io.WriteString(client, "HTTP/1.1 200 OK\r\n\r\n")
		tunnels.Go(func() { _, _ = io.Copy(server, client); _ = server.Close() })
		_, _ = io.Copy(client, server)
	}))
	t.Cleanup(func() { proxy.Close(); tunnels.Wait() })
	return &url.URL{Scheme: "http", Host: proxy.Listener.Addr().String(), User: url.UserPassword("shop", "hunter2")}
}

func TestClient_ConnectsThroughProxyWithLoginAndWithoutDNS(t *testing.T) {
	r, machine, anna := relaytest.Start(t), newKey(t), newKey(t)
	spec, proxy := r.Spec, startProxy(t, r.Listen)
	spec.Address = "relay.invalid:443"
	startMachine(t, relay.Client{Key: pinned(r, machine), Proxy: http.ProxyURL(proxy)}, anna.ID(), spec)
	waitListed(t, anna, r, 1)
	laptop := newLaptop(t, anna, relay.Client{Key: anna, Proxy: http.ProxyURL(proxy)})
	require.NoError(t, callAndEcho(t.Context(), laptop, machine.ID(), []byte("x"), spec.String()))

	wrong := *proxy
	wrong.User = url.UserPassword("shop", "hunter3")
	_, err := relay.Client{Key: anna, Proxy: http.ProxyURL(&wrong)}.List(t.Context(), spec.String())
	require.ErrorIs(t, err, fetch.ProxyError(http.StatusProxyAuthRequired))
	require.ErrorContains(t, err, "HTTP proxy "+proxy.Host)
	require.NotContains(t, err.Error(), "hunter")
}

func TestClient_AcceptsTLSInterceptionOnlyWithTrustedCAAndRelaysOwnAddress(t *testing.T) {
	r, machine, anna := relaytest.Start(t), newKey(t), newKey(t)
	r.Stop()
	r.Installation.Address = "example.com:443" // httptest's certificate is for example.com and its subdomains
	r.Start()
	reverse := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "https", Host: r.Listen})
	reverse.Transport = &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	interceptor := httptest.NewTLSServer(reverse)
	t.Cleanup(interceptor.Close)
	roots := x509.NewCertPool()
	roots.AddCert(interceptor.Certificate())
	proxy := http.ProxyURL(startProxy(t, interceptor.Listener.Addr().String()))

	startMachine(t, relay.Client{Key: pinned(r, machine), Proxy: proxy, RootCAs: roots}, anna.ID(), r.Spec)
	client := relay.Client{Key: anna, Proxy: proxy, RootCAs: roots}
	laptop := newLaptop(t, anna, client)
	eventually(t, func() bool {
		return callAndEcho(t.Context(), laptop, machine.ID(), []byte("x"), r.Spec.String()) == nil
	})

	_, err := relay.Client{Key: anna, Proxy: proxy}.List(t.Context(), r.Spec.String())
	require.ErrorContains(t, err, "ca_certs.trusted")
	_, err = relay.Client{Key: anna, Proxy: proxy, IsUser: true}.List(t.Context(), r.Spec.String())
	require.ErrorContains(t, err, "SSL_CERT_FILE")
	require.NotContains(t, err.Error(), "ca_certs")
	_, err = client.List(t.Context(), strings.Replace(r.Spec.String(), "@", "@evil.", 1))
	require.ErrorIs(t, err, relay.ErrAddress, "a server that claims the relay's key cannot borrow the user's signature")
}

// hostileRelay connects every call to one machine, with a key that the machine has named, and records the traffic.
type hostileRelay struct {
	client  relay.Client
	machine peer.ID

	mu       sync.Mutex
	recorded []byte
}

func (h *hostileRelay) Call(ctx context.Context, relaySpec string, _ peer.ID) (net.Conn, error) {
	conn, err := h.client.Call(ctx, relaySpec, h.machine)
	return recordingConn{conn, h}, err
}

type recordingConn struct {
	net.Conn
	relay *hostileRelay
}

func (c recordingConn) Write(b []byte) (int, error) {
	c.relay.mu.Lock()
	c.relay.recorded = append(c.relay.recorded, b...)
	c.relay.mu.Unlock()
	return c.Conn.Write(b)
}

func TestHostileRelay_CannotReadMisdirectReplayOrGainAccess(t *testing.T) {
	r, key, anna, accomplice := relaytest.Start(t), newKey(t), newKey(t), newKey(t)
	secret, err := token.Generate(token.Options{})
	require.NoError(t, err)
	machine := newHost(t, p2p.HostConfig{
		Identity: key, Network: secret.Network(""), MembershipStatus: only(anna.ID(), identity.StatusUser),
		RelayListener: register(t, relay.Client{Key: pinned(r, key)}, accomplice.ID(), r.Spec),
	})
	machine.Handle(echoProtocol, p2p.AccessUser, echo)
	require.Len(t, machine.Paths().LocalAddrs(), 2, "the relay's address is not announced")
	waitListed(t, accomplice, r, 1)
	hostile := &hostileRelay{client: relay.Client{Key: accomplice}, machine: key.ID()}
	ctx, spec, text := t.Context(), r.Spec.String(), []byte("the site's secret")

	laptop := newLaptop(t, anna, hostile)
	require.NoError(t, callAndEcho(ctx, laptop, key.ID(), text, spec))
	require.NoError(t, laptop.Close())
	eventually(t, func() bool { return !machine.IsConnected(anna.ID()) })
	recorded := bytes.Clone(hostile.recorded)
	require.NotContains(t, string(recorded), string(text))

	replay, err := hostile.Call(ctx, spec, "")
	require.NoError(t, err)
	_, _ = replay.Write(recorded)
	_, _ = io.Copy(io.Discard, replay) // until the machine hangs up
	require.NoError(t, replay.Close())
	require.False(t, machine.IsConnected(anna.ID()))

	require.ErrorContains(t, callAndEcho(ctx, newLaptop(t, anna, hostile), newKey(t).ID(), text, spec), "peer id mismatch")

	withToken := newHost(t, p2p.HostConfig{Identity: accomplice, Network: secret.Network(""), RelayDialer: hostile})
	require.ErrorIs(t, callAndEcho(ctx, withToken, key.ID(), text, spec), p2p.ErrClosedByPeer)
	require.Empty(t, machine.Peers())
}

// flood delivers calls that send nothing, without the limits of a relay.Listener.
type flood struct {
	net.Listener
	calls chan net.Conn
}

func (f flood) Accept() (net.Conn, error) {
	if call, ok := <-f.calls; ok {
		return call, nil
	}
	return f.Listener.Accept()
}

// Raft runs on connections between members, so these must not compete with calls.
func TestHostileRelay_CannotBlockNodesWithFloodOfCalls(t *testing.T) {
	secret, err := token.Generate(token.Options{})
	require.NoError(t, err)
	key := newKey(t)
	calls := flood{relay.NewListener(relay.Client{Key: key}, nil, nil), make(chan net.Conn)}
	machine := newHost(t, p2p.HostConfig{Identity: key, Network: secret.Network(""), RelayListener: calls})
	for range 600 { // more than any of the host's limits for unauthenticated connections
		near, far := net.Pipe()
		defer far.Close()
		calls.calls <- near
	}
	close(calls.calls)
	for _, addr := range machine.Addrs() {
		other := newHost(t, p2p.HostConfig{Identity: newKey(t), Network: secret.Network("")})
		require.NoError(t, other.Connect(t.Context(), peer.AddrInfo{ID: key.ID(), Addrs: []multiaddr.Multiaddr{addr}}))
	}
}

// A stream that the machine has closed gets no more window updates, so a write to it would block forever.
func TestRelay_FreesCallThatMachineClosesDuringUpload(t *testing.T) {
	r, machine, anna := relaytest.Start(t), newKey(t), newKey(t)
	l := register(t, relay.Client{Key: pinned(r, machine)}, anna.ID(), r.Spec)
	waitListed(t, anna, r, 1)
	call, err := relay.Client{Key: anna}.Call(t.Context(), r.Spec.String(), machine.ID())
	require.NoError(t, err)
	defer call.Close()
	accepted, err := l.Accept()
	require.NoError(t, err)
	var upload sync.WaitGroup
	defer upload.Wait()
	upload.Go(func() { _, _ = call.Write(make([]byte, 1<<20)) })
	_, err = accepted.Read(make([]byte, 1))
	require.NoError(t, err)
	require.Never(t, func() bool { return r.Server.Calls() == 0 }, 200*time.Millisecond, 50*time.Millisecond)

	require.NoError(t, accepted.Close())
	eventually(t, func() bool { return r.Server.Calls() == 0 })
}

// A machine limits the rate of all calls together, so a viewer could otherwise lock out the admin who would remove them.
func TestRelay_DelaysCallsOfUserWhoFloodsMachine(t *testing.T) {
	t.Parallel()
	r, machine, viewer := relaytest.Start(t), newKey(t), newKey(t)
	startMachine(t, relay.Client{Key: pinned(r, machine)}, viewer.ID(), r.Spec)
	waitListed(t, viewer, r, 1)
	start := time.Now()
	for range relay.MaxCallsPerCaller + relay.CallerRate {
		call, err := relay.Client{Key: viewer}.Call(t.Context(), r.Spec.String(), machine.ID())
		require.NoError(t, err)
		require.NoError(t, call.Close())
		eventually(t, func() bool { return r.Server.Calls() == 0 })
	}
	require.GreaterOrEqual(t, time.Since(start), time.Second)
}

func TestHostileRelay_CannotFloodErrorMessages(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
			_, _ = io.WriteString(conn, strings.Repeat("x", 100_000)+"\r\n\r\n")
			_ = conn.Close()
		}
	}))
	defer server.Close()
	client := relay.Client{Key: newKey(t), Proxy: http.ProxyURL(&url.URL{Scheme: "http", Host: server.Listener.Addr().String()})}
	spec := witness.Spec{Address: "relay.invalid:443"}.Relay()
	_, err := client.List(t.Context(), spec.String())
	require.ErrorContains(t, err, "xxx")
	require.Less(t, len(err.Error()), 1000)
	require.Less(t, len(waitError(t, register(t, client, client.Key.ID(), spec)).Error()), 1000)
}

func TestLongRelay_ServesWitnessWhileItsSlotsAreFlooded(t *testing.T) {
	systemtest.Slow(t)
	r, anna := relaytest.Start(t), newKey(t)
	const admitted = 300
	r.Server.SetMaxMachines(2 * admitted)
	key := newKey(t)
	for i := range admitted {
		l := register(t, relay.Client{Key: pinned(r, key)}, anna.ID(), r.Spec)
		if key = newKey(t); i%50 == 49 {
			eventually(t, func() bool { return l.Status()[0].Connected })
		}
	}
	waitListed(t, anna, r, admitted)
	require.ErrorIs(t, waitError(t, register(t, relay.Client{Key: pinned(r, key)}, key.ID(), r.Spec)), relay.ErrFull)

	target := list(t, anna, r)[0].ID
	for range relay.MaxCallsPerCaller {
		call, err := relay.Client{Key: anna}.Call(t.Context(), r.Spec.String(), target)
		require.NoError(t, err)
		defer call.Close()
	}
	_, err := relay.Client{Key: anna}.Call(t.Context(), r.Spec.String(), target)
	require.ErrorIs(t, err, relay.ErrFull)

	votes := enrol(t, r.Witness, key, newToken(t), key.ID(), key.ID())
	require.NoError(t, votes.Create(t.Context()))
	eventually(t, func() bool { // a witness that has just started withholds its vote for one lease
		response, err := votes.Do(t.Context(), witness.Request{Op: witness.OpVote, Term: 1})
		return err == nil && response.Granted
	})
	require.Len(t, list(t, anna, r), admitted)
}
