package firewall

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/vpn"
)

func defaultConfig() Config {
	return Config{
		Pods: netip.MustParsePrefix("10.42.0.0/16"), Services: netip.MustParsePrefix("10.43.0.0/16"),
		Mesh: netip.MustParsePrefix("10.187.0.0/16"), Masters: []netip.Addr{netip.MustParseAddr(meshIP), netip.MustParseAddr(masterIP)},
		SeparatesLANs: true,
	}
}

// newNamespace moves the test to a new network namespace. Its thread is discarded when it ends.
func newNamespace(t *testing.T) netns.NsHandle {
	systemtest.Needs(t, "root")
	runtime.LockOSThread()
	ns, err := netns.New()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, ns.Close()) })
	return ns
}

// network is a node with one pod, and a LAN host that is its router and poses as other pods and nodes.
type network struct {
	t              *testing.T
	lan, node, pod netns.NsHandle
	// router and own are the LAN addresses of the host and the node.
	router, own string
	config      Config
}

const (
	podIP, otherPodIP    = "10.42.0.2", "10.42.1.2"
	serviceIP, unusedIP  = "10.43.0.50", "10.43.0.51"
	meshIP, otherMeshIP  = "10.187.0.1", "10.187.0.2"
	masterIP             = "10.187.0.3"
	internetIP, nodePort = "203.0.113.1", ":30080"
)

func newNetwork(t *testing.T, subnet string) *network {
	n := &network{t: t, lan: newNamespace(t), node: newNamespace(t), pod: newNamespace(t), router: subnet + ".1", own: subnet + ".9"}
	n.config = defaultConfig()
	n.run(n.node, `
		for link in all default; do echo 0 >/proc/sys/net/ipv4/conf/$link/rp_filter; done
		echo 1 >/proc/sys/net/ipv4/ip_forward
		ip link add eth0 up type veth peer name eth0 netns $LAN
		ip link add cni0 up type veth peer name eth0 netns $POD
		ip link add muster0 up type bridge
		ip link set lo up
		ip address add $OWN/24 dev eth0; ip address add fd00::9/64 dev eth0 nodad
		ip address add 10.42.0.1/24 dev cni0
		ip address add 10.187.0.1 dev muster0
		ip route add default via $ROUTER
		iptables -t nat -A PREROUTING -d 10.43.0.50 -j DNAT --to 10.42.0.2
		iptables -t nat -A PREROUTING -d $OWN -p udp --dport 30080 -j DNAT --to 10.42.0.2
		iptables -t nat -A POSTROUTING -s 10.42.0.0/16 ! -d 10.42.0.0/16 -o eth0 -j MASQUERADE`)
	n.run(n.pod, `ip link set eth0 up; ip address add 10.42.0.2/24 dev eth0; ip route add default via 10.42.0.1`)
	n.run(n.lan, `
		ip link set lo up; ip link set eth0 up
		ip address add $ROUTER/24 dev eth0; ip address add fd00::1/64 dev eth0 nodad
		for address in 10.42.1.2 10.43.0.51 10.187.0.2 10.187.0.3 203.0.113.1; do ip address add $address dev lo; done
		ip route add default via $OWN`)
	return n
}

func (n *network) enter(ns netns.NsHandle) { require.NoError(n.t, netns.Set(ns)) }

func (n *network) run(ns netns.NsHandle, script string) {
	n.enter(ns)
	path := func(ns netns.NsHandle) string { return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), int(ns)) }
	cmd := exec.Command("sh", "-ec", script)
	cmd.Env = append(os.Environ(), "LAN="+path(n.lan), "NODE="+path(n.node), "POD="+path(n.pod), "OWN="+n.own, "ROUTER="+n.router)
	out, err := cmd.CombinedOutput()
	require.NoError(n.t, err, "%s", out)
}

func (n *network) apply(trusted ...string) {
	n.enter(n.node)
	c := n.config
	for _, network := range trusted {
		c.Trusted = append(c.Trusted, netip.MustParsePrefix(network))
	}
	var err error
	c.Local, err = vpn.ExternalAddrs()
	require.NoError(n.t, err)
	_, err = new(Table).Apply(c)
	require.NoError(n.t, err)
}

// flow is a UDP datagram. Without a source address, the kernel chooses one.
type flow struct {
	from        netns.NsHandle
	source      string
	to          netns.NsHandle
	destination string
}

// send returns an error unless the datagram arrives within the timeout. So must a response, if one is wanted.
func (n *network) send(f flow, timeout time.Duration, wantsResponse bool) error {
	target := netip.MustParseAddrPort(f.destination)
	n.enter(f.to)
	server, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(target))
	if err != nil { // the address is translated
		server, err = net.ListenUDP("udp4", &net.UDPAddr{Port: int(target.Port())})
	}
	require.NoError(n.t, err)
	defer server.Close()
	n.enter(f.from)
	client, err := net.DialUDP("udp", &net.UDPAddr{IP: net.ParseIP(f.source)}, net.UDPAddrFromAddrPort(target))
	require.NoError(n.t, err)
	defer client.Close()
	data := []byte{1}
	if _, err := client.Write(data); err != nil {
		return err
	}
	require.NoError(n.t, server.SetDeadline(time.Now().Add(timeout)))
	_, sender, err := server.ReadFrom(data)
	if err != nil || !wantsResponse {
		return err
	}
	if _, err := server.WriteTo(data, sender); err != nil {
		return err
	}
	require.NoError(n.t, client.SetDeadline(time.Now().Add(timeout)))
	_, err = client.Read(data)
	return err
}

func (n *network) dialKubelet(from netns.NsHandle, host string) error {
	return n.dial(from, host, "10250")
}

func (n *network) dial(from netns.NsHandle, host, port string) error {
	n.enter(n.node)
	address := net.JoinHostPort(host, port)
	server, err := net.Listen("tcp", address)
	require.NoError(n.t, err)
	defer server.Close()
	n.enter(from)
	conn, err := net.DialTimeout("tcp", address, patience)
	if err != nil {
		return err
	}
	return conn.Close()
}

// A veth delivers a packet while it is being sent, so a short silence means that it was dropped.
const patience, silence = 10 * time.Second, 10 * time.Millisecond

// The cases must not run in parallel. Between fork and exec, one case's command would hold a socket that another has
// closed, and whose port it binds again.
func TestTable_SeparatesClusterFromLAN(t *testing.T) {
	for name, subnet := range map[string]string{
		"no overlap": "192.168.1", "LAN in pod range": "10.42.200", "LAN in Service range": "10.43.200", "LAN in mesh range": "10.187.200",
	} {
		t.Run(name, func(t *testing.T) {
			n := newNetwork(t, subnet)
			private := map[string]flow{
				"pod":                {n.lan, "", n.pod, podIP + ":80"},
				"Service":            {n.lan, "", n.pod, serviceIP + ":80"},
				"mesh address":       {n.lan, "", n.node, meshIP + ":53"},
				"posing as a pod":    {n.lan, otherPodIP, n.node, meshIP + ":53"},
				"VXLAN":              {n.lan, "", n.node, n.own + ":8472"},
				"VXLAN over IPv6":    {n.lan, "", n.node, "[fd00::9]:8472"},
				"diverted pod":       {n.pod, "", n.lan, otherPodIP + ":80"},
				"diverted mesh peer": {n.node, meshIP, n.lan, otherMeshIP + ":8472"},
			}
			if subnet != "10.42.200" { // otherwise the address may be a real neighbour's
				private["node to diverted pod"] = flow{n.node, "", n.lan, otherPodIP + ":80"}
			}
			if subnet != "10.43.200" {
				private["Service without rules"] = flow{n.pod, "", n.lan, unusedIP + ":80"}
			}
			if subnet != "10.187.200" {
				private["master without a route"] = flow{n.node, "", n.lan, masterIP + ":123"}
			}
			public := map[string]flow{
				"node":                           {n.lan, "", n.node, n.own + ":4847"},
				"node over IPv6":                 {n.lan, "", n.node, "[fd00::9]:4847"},
				"NodePort":                       {n.lan, "", n.pod, n.own + nodePort},
				"routed client in pod range":     {n.lan, otherPodIP, n.pod, n.own + nodePort},
				"routed client in Service range": {n.lan, unusedIP, n.node, n.own + ":22"},
				"routed server in mesh range":    {n.pod, "", n.lan, otherMeshIP + ":80"},
				"node to router":                 {n.node, "", n.lan, n.router + ":53"},
				"node to Internet":               {n.node, "", n.lan, internetIP + ":53"},
				"pod to Internet":                {n.pod, "", n.lan, internetIP + ":53"},
				"node to pod":                    {n.node, "", n.pod, podIP + ":80"},
				"pod to mesh address":            {n.pod, "", n.node, meshIP + ":53"},
				"node to itself":                 {n.node, "", n.node, meshIP + ":53"},
			}
			for name, f := range private {
				require.NoError(t, n.send(f, patience, false), "without the firewall: %s", name)
			}

			n.apply("198.51.100.0/24", "fd01::/64")
			for name, f := range private {
				assert.Error(t, n.send(f, silence, false), name)
			}
			for name, f := range public {
				assert.NoError(t, n.send(f, patience, true), name)
			}
			assert.ErrorIs(t, n.dialKubelet(n.lan, n.own), unix.ECONNREFUSED)
			assert.ErrorIs(t, n.dialKubelet(n.lan, "fd00::9"), unix.ECONNREFUSED)
			assert.NoError(t, n.dialKubelet(n.pod, meshIP))

			n.apply(n.router+"/32", "fd00::/64")
			for _, name := range []string{"pod", "Service", "mesh address", "VXLAN", "VXLAN over IPv6"} {
				assert.NoError(t, n.send(private[name], patience, true), "trusted: %s", name)
			}
			assert.NoError(t, n.dialKubelet(n.lan, n.own))
			assert.Error(t, n.send(private["diverted pod"], silence, false))
		})
	}
}

func TestTable_ClosesPrivateAPI(t *testing.T) {
	n := newNetwork(t, "192.168.1")
	n.apply()
	require.NoError(t, n.dial(n.lan, n.own, "6443"))

	n.config.PrivateAPI = true
	n.apply()
	assert.ErrorIs(t, n.dial(n.lan, n.own, "6443"), unix.ECONNREFUSED)
	assert.ErrorIs(t, n.dial(n.lan, "fd00::9", "6443"), unix.ECONNREFUSED)
	assert.NoError(t, n.dial(n.node, n.own, "6443"), "as the holder verifies the virtual IP")
	assert.NoError(t, n.dial(n.pod, meshIP, "6443"))

	n.apply(n.router + "/32")
	assert.NoError(t, n.dial(n.lan, n.own, "6443"))
}

// addHost returns a host with the address subnet.2, behind a new interface of the node.
func (n *network) addHost(link, subnet string) netns.NsHandle {
	host := newNamespace(n.t)
	n.run(host, fmt.Sprintf(`
		ip link add eth0 up type veth peer name %s netns $NODE
		ip address add %[2]s.2/24 dev eth0; ip route add default via %[2]s.1`, link, subnet))
	n.run(n.node, fmt.Sprintf(`ip link set %s up; ip address add %s.1/24 dev %[1]s`, link, subnet))
	return host
}

func TestTable_DoesNotRouteBetweenLANs(t *testing.T) {
	for name, config := range map[string]Config{"on the mesh": defaultConfig(), "off the mesh": {}} {
		t.Run(name, func(t *testing.T) {
			n := newNetwork(t, "192.168.1")
			other := n.addHost("eth1", "10.9.0")
			there, back := flow{n.lan, "", other, "10.9.0.2:80"}, flow{other, "", n.lan, n.router + ":80"}
			n.run(n.node, `iptables -t nat -A PREROUTING -d $OWN -p udp --dport 30081 -j DNAT --to 10.9.0.2`)
			allowed := map[string]flow{
				"NodePort or host port":     {n.lan, "", n.pod, n.own + nodePort},
				"endpoint on the other LAN": {n.lan, "", other, n.own + ":30081"},
			}
			for i, link := range []string{"lxc1", "cilium_host", "cali1", "vxlan.calico"} {
				subnet := fmt.Sprint("10.42.", 10+i)
				pod := n.addHost(link, subnet)
				// As with MetalLB, no interface has the LoadBalancer's address.
				balancer := fmt.Sprint("198.51.100.", 10+i)
				n.run(n.node, "iptables -t nat -A PREROUTING -d "+balancer+" -j DNAT --to "+subnet+".2")
				allowed["LoadBalancer to "+link] = flow{n.lan, "", pod, balancer + ":80"}
				allowed[link+" to Internet"] = flow{pod, "", n.lan, internetIP + ":53"}
				allowed[link+" to pod"] = flow{pod, "", n.pod, podIP + ":80"}
			}
			n.config = config
			n.config.SeparatesLANs = false
			n.apply()
			require.NoError(t, n.send(there, patience, true))

			n.config.SeparatesLANs = true
			n.apply()
			assert.Error(t, n.send(there, silence, false))
			assert.Error(t, n.send(back, silence, false))
			for name, f := range allowed {
				assert.NoError(t, n.send(f, patience, true), name)
			}

			n.apply("10.9.0.0/24")
			assert.NoError(t, n.send(back, patience, true))
			assert.Error(t, n.send(there, silence, false), "trusting a network does not expose it")
		})
	}
}

func TestTable_LetsBridgeForward(t *testing.T) {
	n := newNetwork(t, "192.168.1")
	guest := n.addHost("tap0", "10.9.0")
	n.run(guest, `ip address add 192.168.1.2/24 dev eth0`)
	n.run(n.node, `
		ip link add br0 up type bridge nf_call_iptables 1
		ip link set eth0 master br0; ip link set tap0 master br0`)
	n.config.Bridges = []string{"br0"}
	n.apply()
	require.NoError(t, n.send(flow{n.lan, "", guest, "192.168.1.2:80"}, patience, true))
}

func TestTable_ForwardsVIPOnlyWithinItsLAN(t *testing.T) {
	const vip, neighbour = "192.168.1.200", "192.168.1.201"
	n := newNetwork(t, "192.168.1")
	other := n.addHost("eth1", "10.9.0")
	holder := newNamespace(t)
	n.run(n.node, `echo 0 | tee /proc/sys/net/ipv4/conf/*/send_redirects`)
	// The LAN host is also the switch. It still sends to the node, as a client does until the next holder announces itself.
	n.run(holder, `
		for link in all default; do echo 0 >/proc/sys/net/ipv4/conf/$link/rp_filter; done
		ip link add eth0 up type veth peer name eth1 netns $LAN
		ip address add `+vip+`/24 dev eth0; ip address add `+neighbour+`/24 dev eth0`)
	n.run(n.lan, `
		ip link add br0 up type bridge
		ip link set eth0 master br0; ip link set eth1 up master br0
		ip address flush dev eth0; ip address add $ROUTER/24 dev br0
		ip route add `+vip+`/31 via $OWN`)
	toVIP := flow{n.lan, "", holder, vip + ":80"}
	blocked := map[string]flow{
		"to another address": {n.lan, "", holder, neighbour + ":80"},
		"from another LAN":   {other, "", holder, vip + ":80"},
	}
	for name, f := range blocked {
		require.NoError(t, n.send(f, patience, false), "without the firewall: %s", name)
	}
	n.apply()
	require.Error(t, n.send(toVIP, silence, false), "the site has no virtual IP yet")

	n.config.VIP = netip.MustParseAddr(vip)
	n.config.VIPLink = "eth0"
	n.apply()
	assert.NoError(t, n.send(toVIP, patience, true))
	for name, f := range blocked {
		assert.Error(t, n.send(f, silence, false), name)
	}
}

func TestTable_DoesNotMasqueradeForgedPodAddress(t *testing.T) {
	n := newNetwork(t, "192.168.1")
	n.run(n.node, `
		echo 0 | tee /proc/sys/net/ipv4/conf/*/send_redirects
		ip route add 198.51.100.1 via $ROUTER`)
	n.run(n.lan, `iptables -t nat -A PREROUTING -d 198.51.100.1 -j REDIRECT`)
	n.config.SeparatesLANs = false
	forged := flow{n.lan, otherPodIP, n.lan, "198.51.100.1:80"}
	require.NoError(t, n.send(forged, patience, false))
	n.apply()
	require.Error(t, n.send(forged, silence, false))
}

func TestTable_RepairsOnlyItsOwnRules(t *testing.T) {
	newNamespace(t)
	conn := new(nftables.Conn)
	foreign := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "filter"})
	require.NoError(t, conn.Flush())
	var own Table
	c := defaultConfig()
	apply := func() bool {
		repaired, err := own.Apply(c)
		require.NoError(t, err)
		return repaired
	}
	require.False(t, apply())
	input := &nftables.Chain{Table: table, Name: "input"}
	for name, damage := range map[string]func(){
		"deleted":    func() { conn.DelTable(table) },
		"flushed":    func() { conn.FlushTable(table) },
		"rule added": func() { conn.InsertRule(&nftables.Rule{Table: table, Chain: input, Exprs: accept()}) },
		"rule replaced": func() {
			rules, err := conn.GetRules(table, input)
			require.NoError(t, err)
			conn.ReplaceRule(&nftables.Rule{Table: table, Chain: input, Handle: rules[0].Handle, Exprs: accept()})
		},
		"chain added": func() { conn.AddChain(&nftables.Chain{Table: table, Name: "other"}) },
	} {
		damage()
		require.NoError(t, conn.Flush(), name)
		require.True(t, apply(), name)
		require.False(t, apply(), name)
	}

	for i := range 1000 {
		c.Trusted = append(c.Trusted, netip.MustParsePrefix(fmt.Sprintf("fd00:%x::/64", i)))
	}
	require.False(t, apply(), "a new configuration is no repair")
	require.False(t, apply())

	require.NoError(t, own.Remove())
	require.NoError(t, own.Remove())
	tables, err := conn.ListTables()
	require.NoError(t, err)
	require.Equal(t, []*nftables.Table{foreign}, tables)
}
