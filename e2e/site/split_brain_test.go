package site

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/roles"
)

// startLedgerPair starts two masters with a witness and a virtual IP, but without Kubernetes. Further nodes are workers.
func startLedgerPair(t *testing.T, nodes int, replaceAfter time.Duration) *mastersSite {
	t.Helper()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes, config.ReplaceAfter = true, nodes, replaceAfter
	config.KubeVIP = map[string]any{"eip": labVIP}
	s := startTwoMasters(t, nodes, config, withoutK3sBinary)
	s.waitReady(formTimeout)
	masters := s.masters()
	s.waitTiebreaker(masters[0], masters[1])
	s.waitVIPVoters(masters[0], 3)
	return s
}

// tryCommit sets a DNS record through a node. Without quorum, it fails after ten seconds.
func (s *testSite) tryCommit(via, record string) error {
	_, err := lab.Call(s.t.Context(), s.Lab, via, api.SetDNS, api.DNSRequest{Name: record, Addresses: []string{"192.0.2.1"}})
	return err
}

func (s *testSite) waitCommit(via, record string) {
	s.t.Helper()
	s.eventually(shortTimeout, via+" commits "+record, func() error { return s.tryCommit(via, record) })
}

// waitWinner waits until one of two partitioned masters commits.
func (s *testSite) waitWinner(one, other string) (winner, loser string) {
	s.t.Helper()
	winner, loser = other, one
	s.eventually(readyTimeout, "one master commits", func() error {
		winner, loser = loser, winner
		return s.tryCommit(winner, "by-"+winner)
	})
	return winner, loser
}

// A master loses its link to the other nodes, and keeps its uplink. The worker replaces it. The witness must not take the
// worker's acknowledgements as proof that the replaced master is in sync.
func TestLongTwoMasters_ReplacedMasterNeverWritesAgain(t *testing.T) {
	t.Parallel()
	s := startLedgerPair(t, 3, 20*time.Second)
	watch, successor, survivor := s.watchAddress(labVIP), s.byRole()["worker"][0], s.coordinator()
	replaced := s.others(survivor, successor)[0]

	s.cutWitnessLink(replaced, lab.DropOut) // so that the survivor wins
	require.NoError(t, s.Partition(t.Context(), []string{survivor, successor}, []string{replaced}))
	s.waitCommit(survivor, "alone")
	s.restoreWitnessLinks()
	s.cutWitnessLink(successor, lab.DropOut) // prolongs the replacement, as a join of etcd does
	s.waitRecord(roles.RoleKey(roles.NodeID(s.id(successor))), "master", survivor)
	for range 3 {
		require.Error(t, s.tryCommit(replaced, "split"))
		s.waitCommit(survivor, "during")
	}
	status, err := s.status(survivor)
	require.NoError(t, err)
	require.NotContains(t, status.Voters, s.id(successor), "it cannot reach the witness")

	s.restoreWitnessLinks()
	require.False(t, new(s.waitTiebreaker(survivor, successor)).Serves(roles.NodeID(s.id(replaced))))
	require.Error(t, s.tryCommit(replaced, "split"))

	require.NoError(t, s.Heal(t.Context()))
	s.waitRows(shortTimeout, "it is a worker", func(row lab.NodeStatus) bool { return row.Role == roles.Worker && row.Ready }, replaced)
	s.requireCommit(successor, "healed")
	split, err := s.ledger(replaced, roles.PrefixDNS+"split")
	require.NoError(t, err)
	require.Empty(t, split)
	watch.waitHolder(survivor, successor)
	watch.requireExclusive()
}

// The link between the masters fails, and both reach the witness. The side that commits has the address, although the
// other had it before.
func TestLongTwoMasters_AddressFollowsLedgerInPartition(t *testing.T) {
	t.Parallel()
	s := startLedgerPair(t, 2, 0)
	isSplit := func() bool { return s.addressHolder(labVIP, s.names()) != s.coordinator() }
	for boots := 0; boots < 6 && !isSplit(); boots++ { // only an election can separate the two
		require.NoError(t, s.Restart(t.Context()))
		s.waitTiebreaker("n1", "n2")
	}
	t.Logf("the coordinator is %s, and the address is on %s", s.coordinator(), s.addressHolder(labVIP, s.names()))
	watch := s.watchAddress(labVIP)

	require.NoError(t, s.Partition(t.Context(), []string{"n1"}, []string{"n2"}))
	winner, loser := s.waitWinner("n1", "n2")
	watch.waitHolder(winner)
	require.Error(t, s.tryCommit(loser, "split"))
	watch.waitHolder(winner)

	require.NoError(t, s.Heal(t.Context()))
	s.waitTiebreaker("n1", "n2")
	watch.requireExclusive()
}

// One master leads the ledger and the other leads etcd, when the link between them fails. One side gets everything.
func TestLongTwoMasters_EtcdFollowsLedgerInPartition(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.KubeVIP = map[string]any{"eip": labVIP}
	s := twoMasters.start(t, config, t.TempDir())
	s.waitVIPVoters("n1", 3)
	s.createConfigMap(registersConfigMap)
	watch := s.watchAddress(labVIP)
	write := func(name string) error {
		ctx, cancel := context.WithTimeout(t.Context(), kubeTimeout)
		defer cancel()
		patch := fmt.Appendf(nil, `{"data":{"time":"%d"}}`, time.Now().UnixNano())
		_, err := kubeClient{node: name, http: s.apiClient(name)}.send(ctx, http.MethodPatch, patch)
		return err
	}
	s.moveEtcdLeader(s.others(s.coordinator())[0])

	require.NoError(t, s.Partition(t.Context(), []string{"n1"}, []string{"n2"}))
	winner, loser := s.waitWinner("n1", "n2")
	s.eventually(shortTimeout, "Kubernetes accepts writes on "+winner, func() error { return write(winner) })
	watch.waitHolder(winner)
	require.Error(t, write(loser))
	require.Error(t, s.tryCommit(loser, "split"))

	require.NoError(t, s.Heal(t.Context()))
	s.waitTiebreaker("n1", "n2")
	s.eventually(shortTimeout, "Kubernetes accepts writes on "+loser, func() error { return write(loser) })
	watch.requireExclusive()
}

// The link between the masters degrades, and then fails until one of them is the sole master. Without a witness, both
// would then have the address, so the site refuses to give it up.
func TestLongTwoMasters_AddressHasOneHolderAfterLinkDegrades(t *testing.T) {
	t.Parallel()
	s := startLedgerPair(t, 2, 20*time.Second)
	request := api.ConfigurationRequest{Action: api.ConfigurationApply, Text: s.editedConfig("n1", map[string]any{"p2p.witness": nil})}
	_, err := callAgent(s.testSite, "n1", api.ChangeConfig, request)
	require.ErrorContains(t, err, "p2p.witness")
	require.Equal(t, s.witness.spec, s.policy("n1").Witness)

	watch, coordinator := s.watchAddress(labVIP), s.coordinator()
	follower := s.others(coordinator)[0]
	s.run(follower, "sh", "-ec", `for p in tcp udp; do for d in sport dport; do iptables -I INPUT -p $p --$d 4847 -j DROP; done; done`)
	hold(t, 4*time.Second)
	require.NoError(t, s.Partition(t.Context(), []string{follower}, []string{coordinator}))
	s.run(follower, "sh", "-ec", `for p in tcp udp; do for d in sport dport; do iptables -D INPUT -p $p --$d 4847 -j DROP; done; done`)
	winner, loser := s.waitWinner(coordinator, follower)
	s.eventually(replaceTimeout, winner+" is the sole master", func() error { return s.checkNoTiebreaker(winner) })
	s.waitVIPVoters(winner, 1)
	watch.waitHolder(winner)
	require.Error(t, s.tryCommit(loser, "split"))

	require.NoError(t, s.Heal(t.Context()))
	s.waitTiebreaker(winner, loser)
	watch.requireExclusive()
}

// The site is given a witness that it cannot reach, and then loses a master. The old witness still counts.
func TestLongWitnessChange_OldWitnessCountsUntilNewOneVotes(t *testing.T) {
	t.Parallel()
	s := startLedgerPair(t, 2, 40*time.Second)
	watch, old, next := s.watchAddress(labVIP), s.witness, s.startOtherWitness()
	requireOldWitness := func() {
		t.Helper()
		record, err := s.readTiebreaker("n1")
		require.NoError(t, err)
		require.True(t, record.IsStoredOn(old.spec), "%+v", record)
	}
	next.stop()
	s.setConfig("n1", "p2p.witness", next.spec)
	s.waitCondition(readyTimeout, s.coordinator(), condition.WitnessEnrolmentFailed)
	requireOldWitness()

	s.cutPower("n2")
	s.waitCommit("n1", "alone")
	watch.waitHolder("n1")
	require.NoError(t, s.Restart(t.Context(), "n1"))
	watch.add("n1", s.rows()["n1"].PID)
	s.waitCommit("n1", "rebooted")
	requireOldWitness()
	s.addressHolder(labVIP, []string{"n1"})
	s.eventually(replaceTimeout, "n1 is the sole master", func() error { return s.checkNoTiebreaker("n1") })

	next.start()
	require.NoError(t, s.Start(t.Context(), "n2"))
	watch.add("n2", s.rows()["n2"].PID)
	s.waitTiebreaker("n1", "n2")

	t.Log("Two masters that are in sync replace a witness that is gone.")
	next.stop()
	s.setConfig("n1", "p2p.witness", old.spec)
	s.waitTiebreaker("n1", "n2")
	requireOldWitness()
	s.waitVIPVoters("n1", 3)
	s.cutPower("n1")
	s.waitCommit("n2", "changed")
	watch.waitHolder("n2")
	watch.requireExclusive()
}
