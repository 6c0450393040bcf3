package vpn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/muster-edge/muster/internal/connlimit"
)

// Zone holds the authoritative records of the mesh's DNS, keyed by lower-case name without the trailing dot. A name
// without an address of the queried family gets a NODATA response, so that it does not leak upstream.
type Zone map[string][]netip.Addr

// Suffix is the mesh's top-level domain. Queries below it are never forwarded.
const Suffix = "muster"

// Set sets the addresses of name, both bare and below <network_id>.muster. That is the machines' search domain, and
// systemd-resolved resolves a single-label name only there.
func (z Zone) Set(networkID, name string, addresses ...netip.Addr) {
	name = strings.ToLower(name)
	z[name] = addresses
	z[name+"."+strings.ToLower(networkID)+"."+Suffix] = addresses
}

// lookup finds a name, or the wildcard of its parent ("*.apps.example"; one
// label, RFC 4592's usual case).
func (z Zone) lookup(name string) ([]netip.Addr, bool) {
	if addresses, ok := z[name]; ok {
		return addresses, true
	}
	_, parent, _ := strings.Cut(name, ".")
	addresses, ok := z["*."+parent]
	return addresses, ok
}

// answerTTL is in seconds. It is short because a user may change a record at any time, and all clients are local.
const answerTTL = 10

// forwardTimeout bounds a query to one upstream server. The stub resolver's default timeout is five seconds in total
// (resolv.conf(5)).
const forwardTimeout = 2 * time.Second

// maxDNSClients bounds pending upstream queries and TCP connections. Each uses one of the agent's file descriptors, and
// any host on the machine's LANs can send queries.
const maxDNSClients = 256

// DNS is this node's DNS server for the mesh.
type DNS struct {
	log     *slog.Logger
	limiter *connlimit.Limiter
	servers []*dns.Server
	wg      sync.WaitGroup
	ctx     context.Context // cancels upstream queries on Close
	cancel  context.CancelFunc

	mu        sync.RWMutex
	zone      Zone
	upstreams []netip.AddrPort
}

// ServeDNS listens on UDP and TCP on the given addresses. The zone is empty until [DNS.SetZone] is called.
func ServeDNS(listen []netip.AddrPort, log *slog.Logger) (*DNS, error) {
	log = cmp.Or(log, slog.New(slog.DiscardHandler))
	d := &DNS{log: log, limiter: connlimit.New(maxDNSClients, nil)}
	d.ctx, d.cancel = context.WithCancel(context.Background())
	for _, address := range listen {
		if err := d.listen(address); err != nil {
			return nil, errors.Join(fmt.Errorf("serve DNS on %s: %w", address, err), d.Close())
		}
	}
	return d, nil
}

func (d *DNS) listen(address netip.AddrPort) error {
	packets, err := d.limiter.ListenPacket(d.ctx, "udp", address.String())
	if err != nil {
		return err
	}
	// With port 0 the kernel picks the UDP port, and TCP must use the same one.
	streams, err := d.limiter.Listen(d.ctx, "tcp", packets.LocalAddr().String())
	if err != nil {
		return errors.Join(err, packets.Close())
	}
	for _, server := range []*dns.Server{
		{PacketConn: packets, Handler: d, ReadTimeout: time.Hour}, // it only wakes the server, by default every 2 s
		{Listener: streams, Handler: d},
	} {
		started := make(chan struct{})
		server.NotifyStartedFunc = func() { close(started) }
		d.servers = append(d.servers, server)
		d.wg.Go(func() {
			if err := server.ActivateAndServe(); err != nil {
				d.log.Warn("DNS server stopped", "error", err)
			}
		})
		<-started
	}
	return nil
}

// SetZone replaces the server's authoritative records.
func (d *DNS) SetZone(z Zone) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.zone = z
}

// SetUpstreams replaces the servers to which other queries are forwarded, in order. If there are none, such queries are
// refused.
func (d *DNS) SetUpstreams(servers []netip.AddrPort) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.upstreams = servers
}

// ServeDNS implements dns.Handler.
func (d *DNS) ServeDNS(w dns.ResponseWriter, q *dns.Msg) {
	reply := d.answer(q)
	if reply == nil {
		reply = d.forward(q, w.RemoteAddr())
	}
	// If this fails, the client is gone or will retry.
	_ = w.WriteMsg(reply)
}

// answer returns the local response to q, or nil if q must be forwarded.
func (d *DNS) answer(q *dns.Msg) *dns.Msg {
	m := new(dns.Msg)
	if q.Opcode != dns.OpcodeQuery || len(q.Question) != 1 {
		return m.SetRcode(q, dns.RcodeNotImplemented)
	}
	question := q.Question[0]
	name := strings.ToLower(strings.TrimSuffix(question.Name, "."))
	d.mu.RLock()
	addresses, ours := d.zone.lookup(name)
	d.mu.RUnlock()
	if !ours {
		if name == Suffix || strings.HasSuffix(name, "."+Suffix) {
			m.SetRcode(q, dns.RcodeNameError)
			m.Authoritative = true
			return m
		}
		return nil
	}
	m.SetReply(q)
	m.Authoritative = true
	m.RecursionAvailable = true
	header := dns.RR_Header{Name: question.Name, Class: dns.ClassINET, Ttl: answerTTL}
	for _, a := range addresses {
		switch {
		case question.Qtype == dns.TypeA && a.Is4():
			header.Rrtype = dns.TypeA
			m.Answer = append(m.Answer, &dns.A{Hdr: header, A: a.AsSlice()})
		case question.Qtype == dns.TypeAAAA && a.Is6():
			header.Rrtype = dns.TypeAAAA
			m.Answer = append(m.Answer, &dns.AAAA{Hdr: header, AAAA: a.AsSlice()})
		}
	}
	return m
}

// forward sends q to the upstream servers over the transport that the client used.
func (d *DNS) forward(q *dns.Msg, from net.Addr) *dns.Msg {
	d.mu.RLock()
	upstreams := d.upstreams
	d.mu.RUnlock()
	m := new(dns.Msg)
	if len(upstreams) == 0 {
		return m.SetRcode(q, dns.RcodeRefused)
	}
	ctx, cancel := context.WithCancel(d.ctx)
	defer cancel()
	client := &dns.Client{Net: from.Network(), Timeout: forwardTimeout}
	if client.Net == "udp" { // a TCP connection already holds a slot
		slot := &connlimit.Slot{Source: connlimit.IPOf(from), OnEvict: cancel}
		if !d.limiter.Acquire(slot) {
			return m.SetRcode(q, dns.RcodeServerFailure)
		}
		defer slot.Release()
	}
	for _, server := range upstreams {
		reply, err := exchange(ctx, client, q, server.String())
		if err == nil {
			return reply
		}
		d.log.Debug("upstream DNS query failed", "server", server, "error", err)
	}
	return m.SetRcode(q, dns.RcodeServerFailure)
}

// exchange sends one query, and aborts it when ctx is done. dns.Client alone ignores cancellation while it waits.
func exchange(ctx context.Context, client *dns.Client, q *dns.Msg, server string) (*dns.Msg, error) {
	conn, err := client.DialContext(ctx, server)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	reply, _, err := client.ExchangeWithConnContext(ctx, q, conn)
	return reply, err
}

// Close stops the servers and waits for them.
func (d *DNS) Close() error {
	d.cancel()
	var all error
	for _, s := range d.servers {
		all = errors.Join(all, s.Shutdown())
	}
	d.wg.Wait()
	return all
}
