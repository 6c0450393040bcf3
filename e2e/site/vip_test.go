package site

import (
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/roles"
)

// startVIPSite starts three masters without Kubernetes.
func startVIPSite(t testing.TB) *testSite {
	config := haConfig(t, 3)
	config.NoK3s, config.KubeVIP = true, map[string]any{"eip": labVIP}
	s := startSite(t, 3, config, withoutK3sBinary)
	s.waitReady(formTimeout)
	return s
}

// waitVIPHolder waits until `muster status` on observer names the holder.
func (s *testSite) waitVIPHolder(observer, holder string) {
	s.t.Helper()
	s.waitOutput(shortTimeout, fmt.Sprintf("%s (%s)", labVIP, s.rows()[holder].Hostname), observer, "muster", "status")
}

// waitVIPVoters waits until the virtual IP has this many voters, and none is about to change.
func (s *testSite) waitVIPVoters(observer string, count int) (voters []roles.NodeID) {
	s.t.Helper()
	s.eventually(shortTimeout, fmt.Sprintf("the virtual IP has %d voters", count), func() error {
		var record roles.VIP
		rows, err := s.ledger(observer, roles.KeyVIP)
		if err == nil && len(rows) == 1 {
			err = json.Unmarshal(rows[0].Value, &record)
		}
		if voters = record.Voters; len(voters) != count || record.Next != nil {
			err = errors.Join(err, fmt.Errorf("its record is %+v", record))
		}
		return err
	})
	return voters
}

// Without Kubernetes, the VIP moves away from a frozen node, and from a partitioned one. It is never on two nodes at
// once.
func TestVIP_FailsOverAndIsNeverOnTwoNodes(t *testing.T) {
	t.Parallel()
	s := startVIPSite(t)
	watch, nodes := s.watchAddress(labVIP), s.names()
	s.waitVIPVoters("n1", 3)

	first := watch.waitHolder(nodes...)
	for _, name := range nodes {
		s.run(name, "ping", "-c", "1", "-w", "10", labVIP)
		// The VIP is never used as a node's own address.
		require.NotEqual(t, labVIP, s.rows()[name].Underlay)
	}
	require.NotContains(t, s.run(s.others(first)[0], "muster", "nodes", "-o", "json"), labVIP)

	require.NoError(t, s.Signal(t.Context(), first, unix.SIGSTOP))
	second := watch.waitHolder(s.others(first)...)
	s.run(second, "ping", "-c", "1", "-w", "10", labVIP)
	require.NoError(t, s.Signal(t.Context(), first, unix.SIGCONT))
	s.waitReady(shortTimeout)

	second = watch.waitHolder(nodes...) // a busy host may have stalled the holder
	require.NoError(t, s.Partition(t.Context(), []string{second}, s.others(second)))
	watch.waitHolder(s.others(second)...)
	s.run(s.others(second)[0], "ping", "-c", "1", "-w", "10", labVIP)
	require.NoError(t, s.Heal(t.Context()))
	s.waitReady(shortTimeout)
	s.run(second, "ping", "-c", "1", "-w", "10", labVIP)
	watch.requireExclusive()
}

// The masters refuse addresses that the site needs, leave another device's alone, and avoid a bad cable.
func TestLongVIP_IsSafeOnTheLAN(t *testing.T) {
	t.Parallel()
	s := startVIPSite(t)
	watch, nodes := s.watchAddress(labVIP), s.names()
	s.waitVIPVoters("n1", 3)
	holder := watch.waitHolder(nodes...)
	s.waitVIPHolder(s.others(holder)[0], holder)

	router, err := s.SwitchAddr()
	require.NoError(t, err)
	s.run("n1", "ip", "route", "replace", "198.51.100.0/24", "via", router.String())
	for address, want := range map[string]string{
		router.String(): "the site's router", s.rows()["n2"].Underlay: "the address of " + s.rows()["n2"].Hostname,
	} {
		text := s.editedConfig("n1", map[string]any{"kubevip.eip": address})
		_, err := callAgent(s, "n1", api.ChangeConfig, api.ConfigurationRequest{Action: api.ConfigurationApply, Text: text})
		require.ErrorContains(t, err, want)
	}

	// A cable that fails for a moment at a time.
	before := watch.interruptions()
	for deadline := time.Now().Add(shortTimeout); watch.interruptions() == before && time.Now().Before(deadline); {
		s.unplugFor(holder, 300*time.Millisecond)
		time.Sleep(1500 * time.Millisecond)
	}
	holder = watch.waitHolder(s.others(holder)...)

	// A stopped agent hands the address over.
	require.NoError(t, s.KillAgent(t.Context(), holder, unix.SIGTERM))
	watch.waitHolder(s.others(holder)...)
	watch.requireExclusive()

	// A printer takes the address while the site is down.
	require.NoError(t, s.Kill(t.Context(), nodes...))
	s.printerAddress("add")
	require.NoError(t, s.Start(t.Context(), nodes...))
	for _, name := range nodes {
		t.Log(s.waitWhy(formTimeout, name, labVIP+" is down, because the device"))
		require.NotContains(t, s.run(name, "ip", "address"), labVIP)
	}
	s.printerAddress("delete")
	s.watchAddress(labVIP).waitHolder(nodes...)
}

// Either of two masters holds the address alone, for as long as it reaches the witness.
func TestLongVIP_FollowsQuorumOfTwoMasters(t *testing.T) {
	t.Parallel()
	s := startLedgerPair(t, 2, 0)
	holder := s.addressHolder(labVIP, s.names())
	other := s.others(holder)[0]
	require.NoError(t, s.Kill(t.Context(), holder))
	s.waitVIPHolder(other, other)
	s.waitFailedChecks(other, api.CheckNodes, api.CheckRedundancy)

	s.witness.stop()
	t.Log(s.waitWhy(shortTimeout, other, labVIP+" is down", "the witness"))
	require.NotContains(t, s.run(other, "ip", "address"), labVIP)
}

// The masters talk on a second network, so the holder keeps its lease when its port on the LAN stops passing traffic.
func TestLongVIP_LeavesMasterThatLANDoesNotReach(t *testing.T) {
	t.Parallel()
	config := haConfig(t, 3)
	config.NoK3s, config.KubeVIP, config.LAN = true, map[string]any{"eip": labVIP}, "eth1"
	s := startSite(t, 3, config, withoutK3sBinary)
	s.addSecondNetwork(config.LAN)
	s.waitReady(formTimeout)
	s.waitVIPVoters("n1", 3)
	watch, nodes := s.watchAddress(labVIP), s.names()

	requireMoves := func(fault string, change lab.LinkChange) {
		t.Helper()
		holder := watch.waitHolder(nodes...)
		before, start := watch.interruptions(), time.Now()
		require.NoError(t, s.Link(t.Context(), holder, change))
		next := watch.waitHolder(s.others(holder)...)
		t.Logf("%s: the address moved after %.1f s", fault, time.Since(start).Seconds())
		s.run(s.others(holder, next)[0], "ping", "-c", "1", "-w", "10", labVIP)
		t.Log(s.waitCondition(shortTimeout, holder, condition.LANUnreachable))
		require.NoError(t, s.Heal(t.Context()))
		s.waitNoCondition(shortTimeout, holder, condition.LANUnreachable)
		require.Equal(t, before+1, watch.interruptions(), "the address moves once")
	}
	requireMoves("dead port", lab.LinkChange{Loss: new(100.0)})

	// The whole switch fails, beginning with the holder's port, for longer than a move takes.
	holder := watch.waitHolder(nodes...)
	before := watch.interruptions()
	for _, name := range append([]string{holder}, s.others(holder)...) {
		require.NoError(t, s.Link(t.Context(), name, lab.LinkChange{Loss: new(100.0)}))
	}
	hasMoved := func() bool { return watch.interruptions() != before }
	require.Never(t, hasMoved, 30*time.Second, pollInterval, "no master has evidence")
	require.NoError(t, s.checkNoConditions(holder))

	// The switch returns without the router.
	router, err := s.SwitchAddr()
	require.NoError(t, err)
	s.ipOnSwitch("address", "delete", router.String()+"/16", "dev", "lan0")
	require.NoError(t, s.Heal(t.Context()))
	require.Never(t, hasMoved, 20*time.Second, pollInterval, "all masters have the same evidence")
	requireMoves("port that cannot send, without a router", lab.LinkChange{Drop: new(lab.DropOut)})
	watch.requireExclusive()
}

// addSecondNetwork gives each node another NIC with this name, on a switch of its own.
func (s *testSite) addSecondNetwork(nic string) {
	s.t.Helper()
	s.ipOnSwitch("link", "add", "second", "up", "type", "bridge", "mcast_snooping", "0")
	rows := s.rows()
	for i, name := range s.names() {
		s.ipOnSwitch("link", "add", "second-"+name, "up", "master", "second",
			"type", "veth", "peer", "name", nic, "netns", fmt.Sprint(rows[name].PID))
		s.run(name, "ip", "address", "add", fmt.Sprintf("192.168.77.%d/24", i+1), "dev", nic)
		s.run(name, "ip", "link", "set", nic, "up")
	}
}

// unplugFor unplugs a node's cable, and plugs it in again after duration.
func (s *testSite) unplugFor(name string, duration time.Duration) {
	s.t.Helper()
	start := time.Now()
	require.NoError(s.t, s.Link(s.t.Context(), name, lab.LinkChange{Down: new(true)}))
	time.Sleep(duration - time.Since(start))
	require.NoError(s.t, s.Link(s.t.Context(), name, lab.LinkChange{Down: new(false)}))
}

// printerAddress adds the VIP to the lab's switch, or deletes it.
func (s *testSite) printerAddress(verb string) {
	s.t.Helper()
	s.ipOnSwitch("address", verb, labVIP+"/32", "dev", "lo")
}

// ipOnSwitch runs ip(8) in the network namespace of the lab's switch.
func (s *testSite) ipOnSwitch(args ...string) {
	s.t.Helper()
	namespace, err := s.SwitchNetNS()
	require.NoError(s.t, err)
	out, err := exec.CommandContext(s.t.Context(), "nsenter", append([]string{"--net=" + namespace, "ip"}, args...)...).CombinedOutput()
	require.NoError(s.t, err, strings.TrimSpace(string(out)))
}

// BenchmarkVIPOutage counts how often the address leaves its holder during N seconds of 10 % loss, and then during N
// outages of one second. The loss comes first, because it shrinks the connections' congestion windows.
func BenchmarkVIPOutage(b *testing.B) {
	s := startVIPSite(b)
	s.waitVIPVoters("n1", 3)
	watch := s.watchAddress(labVIP)
	holder := func() string { return watch.waitHolder(s.names()...) }
	first, rounds := holder(), 0
	require.NoError(b, s.Link(b.Context(), first, lab.LinkChange{Loss: new(10.0)}))
	for b.Loop() {
		time.Sleep(time.Second)
		rounds++
	}
	require.NoError(b, s.Link(b.Context(), first, lab.LinkChange{Loss: new(0.0)}))
	duringLoss := watch.interruptions()
	for i := range rounds {
		if name := holder(); i >= 1 { // a second loss of carrier could move the address
			require.NoError(b, s.Partition(b.Context(), []string{name}, s.others(name)))
			time.Sleep(time.Second)
			require.NoError(b, s.Heal(b.Context()))
		} else {
			s.unplugFor(name, time.Second)
			time.Sleep(time.Second)
		}
		time.Sleep(1300 * time.Millisecond)
	}
	b.ReportMetric(float64(duringLoss), "moves-in-loss")
	b.ReportMetric(float64(watch.interruptions()-duringLoss), "moves-in-outages")
	watch.requireExclusive()
}
