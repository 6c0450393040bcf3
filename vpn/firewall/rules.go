package firewall

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/vpn"
)

// These listen on every address of a node. VXLAN has no authentication.
const (
	vxlanPort   = 8472
	kubeletPort = 10250
	apiPort     = 6443
)

// rule is an nftables rule, or a part of one.
type rule = []expr.Any

type chain struct {
	name string
	// hook is nil for a chain that is only reached from others.
	hook     *nftables.ChainHook
	priority nftables.ChainPriority
	rules    []rule
}

func (c *chain) add(parts ...rule) { c.rules = append(c.rules, slices.Concat(parts...)) }

// restrict gives the verdict to those matching packets that the chain of exceptions does not accept.
func (c *chain) restrict(exceptions chain, verdict rule, matches ...rule) {
	c.add(slices.Concat(matches...), jump(exceptions))
	c.add(slices.Concat(matches...), verdict)
}

// The priorities are on either side of those at which kube-proxy and the CNI plugins translate addresses.
const (
	beforeDNAT = -150
	afterSNAT  = 150
)

// chains returns the table's chains, each before those that refer to it.
func (c Config) chains() []chain {
	fromInside := insideChain("accept-from-inside", expr.MetaKeyIIFNAME, source, c.Trusted)
	all := []chain{fromInside}
	if c.Mesh.IsValid() {
		all = slices.Concat(all, c.inbound(fromInside), c.outbound())
	}
	if c.SeparatesLANs {
		all = append(all, c.transit(fromInside)...)
	}
	return all
}

// inbound keeps the LAN out of the cluster.
func (c Config) inbound(inside chain) []chain {
	// Before DNAT, a packet for a NodePort, hostPort or LoadBalancer still has the node's address. So does the response
	// to a pod's request.
	prerouting := chain{name: "prerouting", hook: nftables.ChainHookPrerouting, priority: beforeDNAT}
	for _, r := range c.ranges() {
		for _, own := range c.localIn(r) {
			prerouting.add(destination.is(own), accept())
		}
		prerouting.restrict(inside, drop(), destination.in(r))
	}

	input := chain{name: "input", hook: nftables.ChainHookInput}
	input.restrict(inside, drop(), toPort(unix.IPPROTO_UDP, vxlanPort))
	input.restrict(inside, reset(), toPort(unix.IPPROTO_TCP, kubeletPort)) // failover takes a refusal as a sign of life
	if c.PrivateAPI {
		// The nodes' LAN addresses are not exempt, because any host can take one. They use the mesh, and for their
		// probes of the virtual IP a refusal is an answer.
		input.restrict(inside, reset(), toPort(unix.IPPROTO_TCP, apiPort))
	}

	// The node would masquerade a packet with a forged pod address, and deliver the forger's "responses" to that pod.
	forward := chain{name: "forward", hook: nftables.ChainHookForward}
	forward.restrict(inside, drop(), source.in(c.Pods), isNotDNATed())
	return []chain{prerouting, input, forward}
}

// transit keeps one LAN out of another. Kubernetes turns forwarding on for all interfaces.
func (c Config) transit(fromInside chain) []chain {
	// A trusted network may open connections. That does not let other networks open connections to it.
	toSite := insideChain("accept-to-site", expr.MetaKeyOIFNAME, destination, nil)

	transit := chain{name: "transit", hook: nftables.ChainHookForward}
	transit.add(isResponse(), accept())
	transit.add(isDNATed(), accept()) // a Service's endpoint may be on a LAN
	transit.add(jump(fromInside))
	transit.add(jump(toSite))
	for _, bridge := range c.Bridges { // br_netfilter passes bridged packets through this hook too
		transit.add(staysOn(bridge), accept())
	}
	if c.VIPLink != "" { // during a handover, the previous holder forwards its clients' packets to the next one
		transit.add(staysOn(c.VIPLink), destination.is(c.VIP), accept())
	}
	transit.add(drop())
	return []chain{toSite, transit}
}

// outbound keeps the cluster's traffic off the LAN, to which a route from DHCP or the default route would send it.
func (c Config) outbound() []chain {
	inside := insideChain("accept-to-inside", expr.MetaKeyOIFNAME, destination, c.Trusted)

	// After SNAT, whatever is meant for the LAN has the node's address as its source.
	postrouting := chain{name: "postrouting", hook: nftables.ChainHookPostrouting, priority: afterSNAT}
	for _, r := range c.ranges() {
		for _, own := range c.localIn(r) {
			postrouting.add(source.is(own), destination.in(r), accept())
		}
	}
	// Only the nodes' addresses in the mesh range belong to the site. They have host routes once the mesh is up, but a
	// node may ask a master for the time before that.
	for _, master := range slices.SortedFunc(slices.Values(c.Masters), netip.Addr.Compare) {
		postrouting.restrict(inside, drop(), destination.is(master), isRequest())
	}
	for _, r := range []netip.Prefix{c.Pods, c.Services} {
		postrouting.restrict(inside, drop(), destination.in(r), isRequest())
	}
	for _, r := range c.ranges() {
		for _, own := range c.localIn(r) {
			postrouting.add(source.is(own), accept())
		}
		postrouting.restrict(inside, drop(), source.in(r))
	}
	return []chain{inside, postrouting}
}

// insideChain accepts the packets of the site's interfaces and of trusted networks.
func insideChain(name string, link expr.MetaKey, peer addressField, trusted []netip.Prefix) chain {
	c := chain{name: name}
	for _, prefix := range append(vpn.SiteInterfacePrefixes(), "lo\x00") {
		c.add(meta(link, []byte(prefix)...), accept())
	}
	for _, network := range trusted {
		c.add(peer.in(network), accept())
	}
	return c
}

// addressField is the offset of an address in the IPv4 and IPv6 headers.
type addressField struct{ v4, v6 uint32 }

var (
	source      = addressField{v4: 12, v6: 8}
	destination = addressField{v4: 16, v6: 24}
)

func (f addressField) is(a netip.Addr) rule { return f.in(netip.PrefixFrom(a, a.BitLen())) }

func (f addressField) in(network netip.Prefix) rule {
	family := byte(unix.NFPROTO_IPV4)
	offset := f.v4
	if network.Addr().Is6() {
		family = unix.NFPROTO_IPV6
		offset = f.v6
	}
	address := network.Masked().Addr().AsSlice()
	return append(meta(expr.MetaKeyNFPROTO, family),
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: uint32(len(address))},
		mask(net.CIDRMask(network.Bits(), network.Addr().BitLen())),
		equals(address...))
}

func toPort(protocol byte, port uint16) rule {
	return append(meta(expr.MetaKeyL4PROTO, protocol),
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
		equals(binary.BigEndian.AppendUint16(nil, port)...))
}

// staysOn matches the packets that arrive and leave through one interface.
func staysOn(link string) rule {
	name := []byte(link + "\x00")
	return append(meta(expr.MetaKeyIIFNAME, name...), meta(expr.MetaKeyOIFNAME, name...)...)
}

// isRequest matches the packets of the side that opened a connection.
func isRequest() rule {
	const original = 0 // IP_CT_DIR_ORIGINAL
	return rule{&expr.Ct{Register: 1, Key: expr.CtKeyDIRECTION}, equals(original)}
}

func isResponse() rule {
	const reply = 1 // IP_CT_DIR_REPLY
	return rule{&expr.Ct{Register: 1, Key: expr.CtKeyDIRECTION}, equals(reply)}
}

// dnatStatus is IPS_DST_NAT, the bit in a connection's status that says that its destination is translated.
var dnatStatus = binary.NativeEndian.AppendUint32(nil, 1<<5)

func isDNATed() rule {
	return rule{&expr.Ct{Register: 1, Key: expr.CtKeySTATUS}, mask(dnatStatus), equals(dnatStatus...)}
}

func isNotDNATed() rule {
	return rule{&expr.Ct{Register: 1, Key: expr.CtKeySTATUS}, mask(dnatStatus), equals(0, 0, 0, 0)}
}

// meta matches the packets whose property begins with value.
func meta(key expr.MetaKey, value ...byte) rule {
	return rule{&expr.Meta{Register: 1, Key: key}, equals(value...)}
}

func mask(bits []byte) expr.Any {
	return &expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: uint32(len(bits)), Mask: bits, Xor: make([]byte, len(bits))}
}

func equals(value ...byte) expr.Any { return &expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: value} }

func accept() rule      { return rule{&expr.Verdict{Kind: expr.VerdictAccept}} }
func jump(c chain) rule { return rule{&expr.Verdict{Kind: expr.VerdictJump, Chain: c.name}} }
func drop() rule        { return rule{&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictDrop}} }
func reset() rule       { return rule{&expr.Counter{}, &expr.Reject{Type: unix.NFT_REJECT_TCP_RST}} }
