package vpn

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

func serve(t *testing.T) *DNS {
	t.Helper()
	var d *DNS
	var err error
	for range 16 { // a port that is free for UDP may be taken for TCP
		if d, err = ServeDNS(
			[]netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}, nil,
		); !errors.Is(err, syscall.EADDRINUSE) {
			break
		}
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, d.Close()) })
	return d
}

func query(t *testing.T, d *DNS, transport, name string, kind uint16) *dns.Msg {
	t.Helper()
	q := new(dns.Msg).SetQuestion(dns.Fqdn(name), kind)
	r, _, err := (&dns.Client{Net: transport}).Exchange(q, d.Addresses()[0].String())
	require.NoError(t, err)
	return r
}

func addressesIn(r *dns.Msg) []string {
	var all []string
	for _, rr := range r.Answer {
		switch rr := rr.(type) {
		case *dns.A:
			all = append(all, rr.A.String())
		case *dns.AAAA:
			all = append(all, rr.AAAA.String())
		}
	}
	return all
}

func TestDNS_ResolvesNodeNames(t *testing.T) {
	d := serve(t)
	zone := Zone{}
	zone.Set("Kairos", "Box-1", netip.MustParseAddr("10.1.0.1"))
	d.SetZone(zone)
	for _, name := range []string{"box-1", "BOX-1", "box-1.kairos.muster"} {
		for _, transport := range []string{"udp", "tcp"} {
			require.Equal(t, []string{"10.1.0.1"}, addressesIn(query(t, d, transport, name, dns.TypeA)), name)
		}
	}
}

// clientFrom returns a client whose source address is 127.0.0.last.
func clientFrom(last byte, transport string) *dns.Client {
	c := &dns.Client{Net: transport, Dialer: &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, last)}}}
	if transport == "udp" {
		c.Dialer.LocalAddr = &net.UDPAddr{IP: net.IPv4(127, 0, 0, last)}
	}
	return c
}

// One machine floods the server with idle connections and with queries that the upstream never answers.
func TestDNS_ServesOtherClientsDuringFlood(t *testing.T) {
	silent, err := net.ListenPacket("udp", "127.0.0.1:0") // an upstream server that answers one name
	require.NoError(t, err)
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		packet := make([]byte, dns.MinMsgSize)
		for {
			n, from, err := silent.ReadFrom(packet)
			if err != nil {
				return
			}
			q := new(dns.Msg)
			if q.Unpack(packet[:n]) != nil || q.Question[0].Name != "example.org." {
				continue
			}
			answer, err := new(dns.Msg).SetReply(q).Pack()
			if err == nil {
				_, _ = silent.WriteTo(answer, from)
			}
		}
	}()
	defer func() { require.NoError(t, silent.Close()); <-answered }()

	d := serve(t)
	d.SetZone(Zone{"box": {netip.MustParseAddr("10.1.0.1")}})
	d.SetUpstreams([]netip.AddrPort{silent.LocalAddr().(*net.UDPAddr).AddrPort()})
	at := d.Addresses()[0].String()
	for range maxDNSClients {
		c, err := clientFrom(66, "tcp").Dial(at)
		require.NoError(t, err)
		defer c.Close()
	}
	flood, err := clientFrom(66, "udp").Dial(at)
	require.NoError(t, err)
	defer flood.Close()
	for range 2 * maxDNSClients {
		require.NoError(t, flood.WriteMsg(new(dns.Msg).SetQuestion("nobody.example.", dns.TypeA)))
	}
	for _, question := range [][2]string{{"box.", "tcp"}, {"box.", "udp"}, {"example.org.", "udp"}} {
		require.Eventually(t, func() bool { // retry like a resolver, because the kernel drops packets in a flood
			r, _, err := clientFrom(2, question[1]).Exchange(new(dns.Msg).SetQuestion(question[0], dns.TypeA), at)
			return err == nil && r.Rcode == dns.RcodeSuccess
		}, time.Minute, time.Millisecond, question)
	}
	require.LessOrEqual(t, d.limiter.InUse(), maxDNSClients)
}

func TestDNS_NeverForwardsMeshNames(t *testing.T) {
	leaked := serve(t)
	leaked.SetZone(Zone{
		"box.kairos.muster": {netip.MustParseAddr("192.0.2.1")}, "example.org": {netip.MustParseAddr("192.0.2.2")},
	})
	d := serve(t)
	d.SetUpstreams(leaked.Addresses())
	d.SetZone(Zone{"foo.bar": {netip.MustParseAddr("2.2.2.2")}})

	require.Equal(t, dns.RcodeNameError, query(t, d, "udp", "box.kairos.muster", dns.TypeA).Rcode)
	r := query(t, d, "udp", "foo.bar", dns.TypeAAAA)
	require.Equal(t, dns.RcodeSuccess, r.Rcode)
	require.Empty(t, r.Answer, "the name is ours and has no IPv6 address")
	require.Equal(t, []string{"192.0.2.2"}, addressesIn(query(t, d, "udp", "example.org", dns.TypeA)),
		"the rest is forwarded")
}

func TestDNS_WildcardMatchesOneLabel(t *testing.T) {
	d := serve(t)
	d.SetZone(Zone{"*.apps.example": {netip.MustParseAddr("10.1.0.7")}})
	require.Equal(t, []string{"10.1.0.7"}, addressesIn(query(t, d, "udp", "shop.apps.example", dns.TypeA)))
	require.Empty(t, addressesIn(query(t, d, "udp", "a.b.apps.example", dns.TypeA)))
}

func TestDNS_RefusesOtherNamesWithoutUpstreams(t *testing.T) {
	require.Equal(t, dns.RcodeRefused, query(t, serve(t), "udp", "example.org", dns.TypeA).Rcode)
}

func TestDNS_SkipsDeadUpstream(t *testing.T) {
	alive := serve(t)
	alive.SetZone(Zone{"example.org": {netip.MustParseAddr("192.0.2.2")}})
	d := serve(t)
	d.SetUpstreams(append([]netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:1")}, alive.Addresses()...))
	require.Equal(t, []string{"192.0.2.2"}, addressesIn(query(t, d, "udp", "example.org", dns.TypeA)))
}

func FuzzDNSAnswer(f *testing.F) {
	q, err := new(dns.Msg).SetQuestion("box.", dns.TypeA).Pack()
	require.NoError(f, err)
	f.Add(q)
	notQuery := new(dns.Msg).SetNotify("box.")
	b, err := notQuery.Pack()
	require.NoError(f, err)
	f.Add(b)
	d := &DNS{zone: Zone{"box": {netip.MustParseAddr("10.1.0.1")}}}
	f.Fuzz(func(t *testing.T, b []byte) {
		m := new(dns.Msg)
		if m.Unpack(b) != nil {
			return
		}
		if r := d.answer(m); r != nil && r.Id != m.Id {
			t.Fatalf("answer to question %d has ID %d", m.Id, r.Id)
		}
	})
}

func TestResolver_ReplacesAndRestoresResolvConf(t *testing.T) {
	root := t.TempDir()
	r := Resolver{Root: root}
	conf := filepath.Join(root, "etc", "resolv.conf")
	require.NoError(t, os.MkdirAll(filepath.Dir(conf), 0o755))
	require.NoError(t, os.MkdirAll(filepath.Join(root, "run"), 0o755))
	const before = "# the site's\nnameserver 192.0.2.53\nnameserver 2001:db8::53\n"
	require.NoError(t, os.WriteFile(conf, []byte(before), 0o644))

	server := netip.MustParseAddr("10.1.0.1")
	for range 2 { // a restarted agent finds its own file
		upstreams, err := r.Use(context.Background(), server, "kairos.muster")
		require.NoError(t, err)
		require.Equal(t, endpoints("192.0.2.53:53", "[2001:db8::53]:53"), upstreams)
		text, err := os.ReadFile(conf)
		require.NoError(t, err)
		require.Contains(t, string(text), "nameserver 10.1.0.1\nsearch kairos.muster\n")
	}
	for range 2 {
		require.NoError(t, r.Restore(context.Background()))
		text, err := os.ReadFile(conf)
		require.NoError(t, err)
		require.Equal(t, before, string(text))
	}
}

// A reboot empties /run, but may preserve /etc.
func TestResolver_EmbedsOriginalResolvConf(t *testing.T) {
	before := []byte("nameserver 192.0.2.53")
	ours := renderConf(netip.MustParseAddr("10.1.0.1"), "kairos.muster", before)
	got, is := originalConf(ours)
	require.True(t, is)
	require.Equal(t, string(before)+"\n", string(got))
	require.Equal(t, endpoints("10.1.0.1:53"), nameservers(ours, netip.Addr{}), "the original servers are "+
		"commented out")
	_, is = originalConf(before)
	require.False(t, is)
}

func TestResolver_KeepsSearchDomainsAndOptions(t *testing.T) {
	before := "domain old.example\nsearch corp.example lab.example\noptions ndots:2 timeout:1\nnameserver 192.0.2.53\n"
	ours := string(renderConf(netip.MustParseAddr("10.1.0.1"), "kairos.muster", []byte(before)))
	require.True(t, strings.HasSuffix(ours,
		"\nnameserver 10.1.0.1\nsearch kairos.muster corp.example lab.example\noptions ndots:2 timeout:1\n"), ours)
}

func TestResolver_RetriesFailedReload(t *testing.T) {
	root := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(root, resolvedRun), 0o755))
	failure := errors.New("D-Bus is busy")
	r := Resolver{Root: root, Reload: func(context.Context) error { return failure }}
	use := func() error {
		_, err := r.Use(context.Background(), netip.MustParseAddr("10.1.0.1"), "kairos.muster")
		return err
	}
	require.ErrorIs(t, use(), failure)
	require.ErrorIs(t, use(), failure)
	failure = nil
	require.NoError(t, use())
}

func TestResolver_UsesDropInForSystemdResolved(t *testing.T) {
	root := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(root, resolvedRun), 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(root, resolvedUpstreamConf), []byte("nameserver 192.0.2.53\n"), 0o644))
	reloads := 0
	r := Resolver{Root: root, Reload: func(context.Context) error { reloads++; return nil }}
	for range 2 {
		upstreams, err := r.Use(context.Background(), netip.MustParseAddr("10.1.0.1"), "kairos.muster")
		require.NoError(t, err)
		require.Equal(t, endpoints("192.0.2.53:53"), upstreams)
	}
	require.Equal(t, 1, reloads, "nothing changed the second time")
	text, err := os.ReadFile(filepath.Join(root, resolvedDropIn))
	require.NoError(t, err)
	require.Equal(t, "[Resolve]\nDNS=10.1.0.1\nDomains=~. kairos.muster\n", string(text))
	require.NoError(t, r.Restore(context.Background()))
	require.NoFileExists(t, filepath.Join(root, resolvedDropIn))
	require.Equal(t, 2, reloads)
}

// Addresses returns where the server listens on UDP.
func (d *DNS) Addresses() []netip.AddrPort {
	var all []netip.AddrPort
	for _, s := range d.servers {
		if s.PacketConn != nil {
			all = append(all, s.PacketConn.LocalAddr().(*net.UDPAddr).AddrPort())
		}
	}
	return all
}
