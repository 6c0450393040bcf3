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
	cmd.Env = append(os.Environ(), "LAN="+path(n.lan), "POD="+path(n.pod), "OWN="+n.own, "ROUTER="+n.router)
	out, err := cmd.CombinedOutput()
	require.NoError(n.t, err, "%s", out)
}

func (n *network) apply(trusted ...string) {
	n.enter(n.node)
	c := defaultConfig()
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
	n.enter(n.node)
	address := net.JoinHostPort(host, "10250")
	kubelet, err := net.Listen("tcp", address)
	require.NoError(n.t, err)
	defer kubelet.Close()
	n.enter(from)
	conn, err := net.DialTimeout("tcp", address, patience)
	if err != nil {
		return err
	}
	return conn.Close()
}

// A veth delivers a packet while it is being sent, so a short silence means that it was dropped.
const patience, silence = 10 * time.Second, 10 * time.Millisecond

func TestTable_SeparatesClusterFromLAN(t *testing.T) {
	for name, subnet := range map[string]string{
		"no overlap": "192.168.1", "LAN in pod range": "10.42.200", "LAN in Service range": "10.43.200", "LAN in mesh range": "10.187.200",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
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

func TestTable_DoesNotMasqueradeForgedPodAddress(t *testing.T) {
	n := newNetwork(t, "192.168.1")
	n.run(n.node, `
		echo 0 | tee /proc/sys/net/ipv4/conf/*/send_redirects
		ip route add 198.51.100.1 via $ROUTER`)
	n.run(n.lan, `iptables -t nat -A PREROUTING -d 198.51.100.1 -j REDIRECT`)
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
