package site

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
)

// startJoinSite starts a site without Kubernetes whose last node is a worker behind NAT. It ends the site's first hour,
// and returns the name of that node.
func startJoinSite(t *testing.T, config cloudConfig) (s *testSite, remote string) {
	t.Helper()
	config.NoK3s, config.MinimumNodes = true, config.Masters+2
	config.Bootstrap = []string{"/dns4/n1.lab/udp/4847/quic-v1"}
	worker := config
	worker.Role, remote = "worker", fmt.Sprint("n", config.MinimumNodes)
	s = startSite(t, config.MinimumNodes, config, withoutK3sBinary, withNodeConfig(t, remote, worker),
		func(o *siteOptions) { o.NAT = map[string]lab.NAT{remote: lab.NATSymmetric} })
	s.waitReady(formTimeout)
	s.run("n1", "muster", "site", "dns", "set", "in-use", "192.0.2.1")
	return s, remote
}

// reinstall gives a node an empty disk, and so a new identity.
func (s *testSite) reinstall(name string) {
	s.t.Helper()
	require.NoError(s.t, s.Wipe(s.t.Context(), name))
	require.NoError(s.t, s.Start(s.t.Context(), name))
}

// waitPending waits until a node says that it is pending and n1 lists it, and returns n1's row. It requires that the node
// has received nothing.
func (s *testSite) waitPending(name string) api.Node {
	s.t.Helper()
	report := s.waitCondition(formTimeout, name, condition.AdmissionPending)
	status, err := s.status(name)
	require.NoError(s.t, err)
	require.Contains(s.t, report.Remedy.Text, status.ID)
	require.Equal(s.t, api.PhasePending, status.Phase)
	require.Empty(s.t, status.Site+status.Address+status.VPN)
	require.NotContains(s.t, s.run("n1", "muster", "site", "ledger", "-o", "json"), status.ID)
	return s.waitListedAsPending([]string{"n1"}, func(n api.Node) bool { return n.ID == status.ID })
}

// waitListedAsPending waits until one of the listers has a pending machine that matches.
func (s *testSite) waitListedAsPending(listers []string, matches func(api.Node) bool) (row api.Node) {
	s.t.Helper()
	s.eventually(formTimeout, "the machine is listed as pending", func() (err error) {
		for _, name := range listers {
			all, listErr := s.ListNodes(s.t.Context(), name)
			_, pending := api.SplitPending(all)
			if i := slices.IndexFunc(pending, matches); i >= 0 {
				row = pending[i]
				return nil
			}
			err = errors.Join(err, listErr, fmt.Errorf("%s lists %v", name, pending))
		}
		return err
	})
	return row
}

// podAgentScript runs an agent as a pod would run: behind the node's bridge, masqueraded with its LAN address. It has
// the token from the node's cloud-config.
const podAgentScript = `
unshare --net --mount sleep 1000 >/dev/null 2>&1 & pod=$!
until [ "$(readlink /proc/$pod/ns/net)" != "$(readlink /proc/self/ns/net)" ]; do sleep 0.1; done
ip link add cni0 type veth peer name eth0 netns $pod
ip address add 10.42.0.1/24 dev cni0; ip link set cni0 up
echo 1 >/proc/sys/net/ipv4/ip_forward
iptables -t nat -A POSTROUTING -s 10.42.0.0/24 -j MASQUERADE
MUSTER_HARDWARE_ID=$0 nsenter -t $pod --net sh -ec '
	ip link set lo up; ip address add 10.42.0.2/24 dev eth0; ip link set eth0 up; ip route add default via 10.42.0.1
	exec muster agent --state-dir /tmp/pod --run-dir /tmp/pod-run' >/tmp/pod.log 2>&1 &
`

func TestJoinLAN_AdmitsOnlyMachinesOnAMastersLink(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.Masters, config.ReplaceAfter = 2, 10*time.Second
	s, remote := startJoinSite(t, config) // it was bootstrapped across NAT

	// A router and a member both give an outsider a source address on the LAN.
	s.reinstall(remote)
	for _, host := range []string{"n1", "n2"} {
		s.run(host, "sh", "-ec", podAgentScript, "pod-on-"+host)
	}
	routed := s.waitPending(remote)
	require.False(t, routed.Pending.OnLAN)
	require.True(t, routed.Pending.Source.IsValid())
	for _, host := range []string{"n1", "n2"} {
		s.waitListedAsPending(s.masters(), func(n api.Node) bool { // a master lists only the machines that ask it
			return n.Serial == "pod-on-"+host && n.LastSeen.Sub(n.Pending.Since) > 5*time.Second // it has asked again
		})
	}
	t.Log("\n" + s.run("n1", "muster", "nodes") + s.why(remote))

	// A machine on the LAN joins and replaces a master, without a person.
	added, err := s.Add(t.Context(), 1)
	require.NoError(t, err)
	late := added[0]
	s.waitReady(formTimeout, late)
	var events string
	for _, master := range s.masters() {
		events += s.run(master, "muster", "logs", "events")
	}
	require.Equal(t, 1, strings.Count(events, "(ID "+s.rows()[late].ID), events)
	require.NoError(t, s.Kill(t.Context(), "n3"))
	s.waitRows(formTimeout, "the late machine is a master", func(r lab.NodeStatus) bool { return r.Role.IsMaster() }, late)

	s.waitPending(remote)
	s.approve("n1", remote)
	s.waitReady(natTimeout, remote)
}

func TestLongJoinApproval_AdmitsOnlyApprovedMachines(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.Join = "approval"
	s, remote := startJoinSite(t, config)
	s.reinstall(remote)
	added, err := s.Add(t.Context(), 1)
	require.NoError(t, err)
	s.waitPending(remote)
	local := s.waitPending(added[0])
	s.waitListedAsPending([]string{"n1"}, func(n api.Node) bool { return n.ID == local.ID && n.Pending.OnLAN })
	s.waitCondition(shortTimeout, "n1", condition.MachinePending, local.ID, local.Serial)
	s.requireExit(api.ExitUsage, "n1", "muster", "node", "approve", local.Hostname)

	// An approval in advance admits one machine, and only on the LAN.
	t.Log(s.run("n1", "muster", "node", "approve", "--lan", "1", "--for", "7d"))
	s.waitReady(formTimeout, added[0])
	second, err := s.Add(t.Context(), 1)
	require.NoError(t, err)
	s.waitPending(second[0])
	s.waitPending(remote)

	// Pending machines do not receive the next token.
	s.run("n1", "muster", "token", "rotate", "--yes")
	s.waitCondition(formTimeout, second[0], condition.TokenReplaced)
	s.waitCondition(formTimeout, "n1", condition.MachineHasReplacedToken, s.rows()[second[0]].ID)
}

func TestLongJoinOpen_AdmitsAnyMachineUntilSwitched(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.Join = "open"
	s, remote := startJoinSite(t, config)
	s.reinstall(remote)
	s.waitReady(natTimeout, remote)

	s.setConfig("n1", "p2p.join", "approval")
	s.reinstall(remote)
	s.waitPending(remote)
}
