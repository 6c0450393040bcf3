package site

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/roles"
)

// Clients on every node use the ledger and Kubernetes during random faults. Both histories must be linearizable, the
// virtual IP must never be on two nodes, and the site must regain its fault tolerance after each round.
//
// MUSTER_FAULTS_DURATION (10m) is the time after which no round begins. MUSTER_FAULTS_SEED repeats the choices of an
// earlier run, but not its timing.
func TestLongLinearizability_TwoMastersAndWorker(t *testing.T) {
	testLinearizability(t, twoMastersAndWorker, slices.Concat(commonRounds, witnessRounds))
}

// The worker is there to replace masters.
func TestLongLinearizability_ThreeMasters(t *testing.T) {
	testLinearizability(t, threeMastersAndWorker, slices.Clone(commonRounds))
}

// faultRound injects faults into a site with full fault tolerance, and leaves them in place.
type faultRound func(*faultySite)

var (
	commonRounds = []faultRound{
		(*faultySite).partition, (*faultySite).partitionOneWay, (*faultySite).cutPowerOfOne, (*faultySite).cutPowerOfAll,
		(*faultySite).replaceByCommand, (*faultySite).replaceByTimeout, (*faultySite).alternateMasters,
	}
	witnessRounds = []faultRound{
		(*faultySite).stopWitnesses, (*faultySite).partitionFromWitness,
		(*faultySite).changeWitness, (*faultySite).changeToUnreachableWitness,
	}
)

func testLinearizability(t *testing.T, shape siteShape, rounds []faultRound) {
	t.Parallel()
	duration, err := time.ParseDuration(cmp.Or(os.Getenv("MUSTER_FAULTS_DURATION"), "10m"))
	require.NoError(t, err)
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("MUSTER_FAULTS_SEED"), fmt.Sprint(rand.Uint32())), 10, 64)
	require.NoError(t, err)
	t.Logf("MUSTER_FAULTS_SEED=%d MUSTER_FAULTS_DURATION=%s", seed, duration)

	s := startFaultySite(t, shape, seed)
	defer s.judge() // also if the site does not recover
	s.waitRecovered()
	for i, start := 0, time.Now(); time.Since(start) < duration; i++ {
		if i%len(rounds) == 0 { // every kind comes once before any comes again
			s.rand.Shuffle(len(rounds), func(a, b int) { rounds[a], rounds[b] = rounds[b], rounds[a] })
		}
		s.logf("round %d: the masters are %v", i+1, s.masterNames)
		rounds[i%len(rounds)](s)
		s.holdFaults()
		for range s.rand.IntN(3) {
			s.addFault()
			s.holdFaults()
		}
		s.repair()
		s.waitRecovered()
	}
	s.readEverywhere()
}

// faultySite is a site with clients. Only the test's goroutine may call its methods.
type faultySite struct {
	*mastersSite
	shape     siteShape
	rand      *rand.Rand
	witnesses []*servedWitness
	address   *addressWatch
	admin     *tls.Config
	// masterNames are the masters at the start of the round.
	masterNames []string
	clients     map[string]*nodeClients
	faults      map[string]int // by kind

	ledgerHistory, kubeHistory history
}

// nodeClients are the clients of one boot of a node.
type nodeClients struct {
	pid    int
	ledger ledgerClient
	kube   kubeClient
	stop   func()
}

func startFaultySite(t *testing.T, shape siteShape, seed uint64) *faultySite {
	config := newConfig(t)
	config.KubeVIP = map[string]any{"eip": labVIP}
	config.ReplaceAfter = 45 * time.Second // outlasts one fault, but not always three
	s := &faultySite{
		mastersSite: shape.start(t, config, t.TempDir(), withLoad(400)), shape: shape, rand: rand.New(rand.NewPCG(seed, 0)),
		clients: map[string]*nodeClients{}, faults: map[string]int{},
	}
	if s.witness != nil {
		s.witnesses = []*servedWitness{s.witness, s.startOtherWitness()}
	}
	s.createConfigMap(registersConfigMap)
	transport, err := s.apiTransport(s.rows()[s.masters()[0]])
	require.NoError(t, err)
	s.admin = transport.TLSClientConfig
	s.address = s.watchAddressEvery(labVIP, 50*time.Millisecond)
	return s
}

func (s *faultySite) logf(format string, args ...any) {
	s.t.Helper()
	s.t.Logf("%s %s", time.Now().Format("15:04:05.000"), fmt.Sprintf(format, args...))
}

// followBoots starts clients on the nodes that have booted, and watches their addresses. It stops the clients of those
// that are off: a client reaches its node by a process ID, which the kernel may soon give to a node of another lab.
func (s *faultySite) followBoots(rows map[string]lab.NodeStatus) {
	for name, row := range rows {
		if previous := s.clients[name]; previous != nil && previous.pid != row.PID {
			previous.stop()
			delete(s.clients, name)
		}
		if s.clients[name] == nil && row.PID != 0 {
			s.address.add(name, row.PID)
			s.clients[name] = s.startClients(row)
		}
	}
}

func (s *faultySite) startClients(node lab.NodeStatus) *nodeClients {
	c := &nodeClients{
		pid: node.PID, ledger: newLedgerClient(node, &s.ledgerHistory), kube: newKubeClient(node, s.admin, &s.kubeHistory),
	}
	ctx, cancel := context.WithCancel(s.t.Context())
	var running sync.WaitGroup
	running.Go(func() { repeatRequest(ctx, c.ledger.writeAndRead) })
	running.Go(func() { repeatRequest(ctx, c.kube.writeOrRead) })
	c.stop = func() {
		cancel()
		running.Wait()
		c.ledger.agent.Close()
		c.kube.http.CloseIdleConnections()
	}
	return c
}

// waitRecovered waits until the site has full fault tolerance, and both stores have acknowledged new writes.
func (s *faultySite) waitRecovered() {
	s.t.Helper()
	start, ledgerBefore, kubeBefore := time.Now(), s.ledgerHistory.count(), s.kubeHistory.count()
	s.eventually(2*replaceTimeout, "the site has full fault tolerance", func() error {
		if err := s.checkFullFaultTolerance(); err != nil {
			return err
		}
		if s.ledgerHistory.count().acknowledged == ledgerBefore.acknowledged {
			return errors.New("the ledger has acknowledged no write")
		}
		if s.kubeHistory.count().acknowledged == kubeBefore.acknowledged {
			return errors.New("no write to Kubernetes was acknowledged")
		}
		return s.address.checkHeld()
	})
	s.logf("recovered after %s", time.Since(start).Round(time.Second))
}

func (s *faultySite) checkFullFaultTolerance() error {
	rows := s.rows()
	s.followBoots(rows)
	s.masterNames = nil
	for _, name := range slices.Sorted(maps.Keys(rows)) {
		if row := rows[name]; !row.Ready {
			return fmt.Errorf("%s (%s) is not ready: %s", name, row.Role, row.Reason)
		} else if row.Role.IsMaster() {
			s.masterNames = append(s.masterNames, name)
		}
	}
	if len(s.masterNames) != s.shape.masters {
		return fmt.Errorf("the masters are %v", s.masterNames)
	}
	for _, name := range s.masterNames {
		status, err := s.status(name)
		if err != nil {
			return err
		}
		tolerance := status.FaultTolerance
		isTolerant := tolerance.Failures > 0 || eitherMayFail(tolerance)
		if !isTolerant || !status.Quorum {
			return fmt.Errorf("%s: quorum %t, fault tolerance: %s", name, status.Quorum, tolerance)
		}
	}
	if s.witness == nil {
		return nil
	}
	return s.checkTiebreaker(s.masterNames[0])
}

// readEverywhere reads both stores through every node, after the last write.
func (s *faultySite) readEverywhere() {
	for _, c := range s.clients {
		c.stop()
	}
	start := time.Now()
	s.requireCommit(s.masterNames[0], "last")
	for name, c := range s.clients {
		s.eventually(shortTimeout, "the final reads through "+name, func() error {
			ctx, cancel := context.WithTimeout(s.t.Context(), clientTimeout)
			defer cancel()
			return errors.Join(c.ledger.readCopy(ctx, start), c.kube.read(ctx))
		})
	}
}

func (s *faultySite) judge() {
	for _, c := range s.clients {
		c.stop()
	}
	for _, kind := range slices.Sorted(maps.Keys(s.faults)) {
		s.t.Logf("%3d times: %s", s.faults[kind], kind)
	}
	for store, h := range map[string]*history{"the ledger": &s.ledgerHistory, "Kubernetes": &s.kubeHistory} {
		s.t.Logf("%s: %+v", store, h.count())
		if assert.NoError(s.t, checkLinearizable(h.ops), store) {
			s.t.Logf("%s: linearizable", store)
		}
	}
	s.t.Logf("the virtual IP left its holder %d times", s.address.interruptions())
	s.address.requireExclusive()
}

func (s *faultySite) recordFault(kind string, target any) {
	s.t.Helper()
	s.faults[kind]++
	s.logf("%s: %v", kind, target)
}

// holdFaults ends before an election is due, or during one, or well after it.
func (s *faultySite) holdFaults() {
	hold(s.t, time.Duration(2000+s.rand.IntN(20_000))*time.Millisecond)
}

// addFault injects a fault that can overlap with any other.
func (s *faultySite) addFault() {
	faults := []func(){s.partition, s.partitionOneWay, s.cutPowerOfOne, s.powerOn}
	if s.witness != nil {
		faults = append(faults, s.stopWitnesses, s.partitionFromWitness)
	}
	faults[s.rand.IntN(len(faults))]()
}

func (s *faultySite) repair() {
	s.logf("repair")
	require.NoError(s.t, s.Heal(s.t.Context()))
	if s.witness != nil {
		s.restoreWitnessLinks()
	}
	for _, w := range s.witnesses {
		w.start()
	}
	s.powerOn()
}

func (s *faultySite) powerOn() {
	s.logf("power on")
	require.NoError(s.t, s.Start(s.t.Context()))
	s.followBoots(s.rows())
}

func (s *faultySite) pick(names []string) string { return names[s.rand.IntN(len(names))] }

// pickSides returns two sides with a master each. Any other node is on either side, or reaches both.
func (s *faultySite) pickSides() [][]string {
	first := s.pick(s.masterNames)
	second := s.pick(slices.DeleteFunc(slices.Clone(s.masterNames), func(name string) bool { return name == first }))
	sides := [][]string{{first}, {second}}
	for _, name := range s.others(first, second) {
		if side := s.rand.IntN(len(sides) + 1); side < len(sides) {
			sides[side] = append(sides[side], name)
		}
	}
	return sides
}

func (s *faultySite) partition() {
	sides := s.pickSides()
	s.recordFault("partition", sides)
	require.NoError(s.t, s.Partition(s.t.Context(), sides...))
}

func (s *faultySite) partitionOneWay() {
	sides := s.pickSides()
	s.recordFault("one-way partition", sides)
	require.NoError(s.t, s.PartitionOneWay(s.t.Context(), sides...))
}

func (s *faultySite) isolate(name string) {
	sides := [][]string{{name}, s.others(name)}
	s.recordFault("partition", sides)
	require.NoError(s.t, s.Partition(s.t.Context(), sides...))
}

// cutPowerOfOne prefers masters. Another node may have become one during the round.
func (s *faultySite) cutPowerOfOne() { s.cutPowerOf(s.pick(slices.Concat(s.masterNames, s.names()))) }

func (s *faultySite) cutPowerOf(name string) {
	s.recordFault("power cut of one node", name)
	s.cutPower(name)
	s.followBoots(s.rows())
}

func (s *faultySite) cutPowerOfAll() {
	s.recordFault("power cut of all nodes", s.names())
	require.NoError(s.t, s.Kill(s.t.Context()))
	s.followBoots(s.rows())
}

// alternateMasters lets a master miss writes. It then returns, and just before or after that another master fails.
func (s *faultySite) alternateMasters() {
	sides := s.pickSides()
	stale, current := sides[0][0], sides[1][0]
	s.isolate(stale)
	hold(s.t, 15*time.Second) // etcd's election
	s.holdFaults()
	if s.rand.IntN(2) == 0 {
		s.cutPowerOf(current)
	}
	s.recordFault("return of a stale master", stale)
	require.NoError(s.t, s.Heal(s.t.Context()))
	hold(s.t, time.Duration(s.rand.IntN(5000))*time.Millisecond)
	s.cutPowerOf(current)
}

// replaceByCommand replaces a master that runs, or that has just lost power.
func (s *faultySite) replaceByCommand() {
	sides := s.pickSides()
	leaving, via := sides[0][0], sides[1][0]
	request := api.ChangeRequest{Action: roles.RequestReplace, Node: s.id(leaving), Confirm: true}
	if s.rand.IntN(2) == 0 {
		s.cutPowerOf(leaving)
	}
	s.recordFault("replacement by command", leaving)
	s.eventually(replaceTimeout, via+" accepts the request", func() error {
		if s.checkDemotion() == nil { // an earlier request had an unknown outcome
			return nil
		}
		_, err := lab.Call(s.t.Context(), s.Lab, via, api.ChangeMember, request)
		return err
	})
	s.waitDemotion()
}

// replaceByTimeout keeps a master away for replace_after. Of two masters, the isolated one may be the one that stays.
func (s *faultySite) replaceByTimeout() {
	lost := s.pick(s.masterNames)
	if s.rand.IntN(3) == 0 {
		s.cutPowerOf(lost)
	} else {
		s.isolate(lost)
	}
	s.recordFault("replacement after replace_after", lost)
	s.waitDemotion()
}

// waitDemotion returns early in a replacement, and may add a fault while the voters change.
func (s *faultySite) waitDemotion() {
	s.eventually(replaceTimeout, "a master is demoted", s.checkDemotion)
	s.logf("a master is demoted")
	if s.rand.IntN(2) == 0 {
		s.addFault()
	}
}

// checkDemotion checks that one of the round's masters knows that another is no longer a master.
func (s *faultySite) checkDemotion() error {
	for _, via := range s.masterNames {
		nodes, _ := s.ListNodes(s.t.Context(), via) // it may be off
		for _, name := range s.masterNames {
			id := s.id(name)
			if slices.ContainsFunc(nodes, func(n api.Node) bool { return n.ID == id && n.Role == roles.Worker }) {
				return nil
			}
		}
	}
	return fmt.Errorf("%v are still masters", s.masterNames)
}

func (s *faultySite) stopWitnesses() {
	s.recordFault("witness outage", "all witnesses")
	for _, w := range s.witnesses {
		w.stop()
	}
}

func (s *faultySite) partitionFromWitness() {
	name := s.pick(slices.Concat(s.masterNames, s.names()))
	directions := [][]lab.Direction{{lab.DropIn}, {lab.DropOut}, {lab.DropIn, lab.DropOut}}[s.rand.IntN(3)]
	s.recordFault("partition from the witness", fmt.Sprint(name, directions))
	s.cutWitnessLink(name, directions...)
}

// unusedWitness returns the witness that the site is not configured for.
func (s *faultySite) unusedWitness() *servedWitness {
	if s.policy(s.masterNames[0]).Witness == s.witnesses[0].spec {
		return s.witnesses[1]
	}
	return s.witnesses[0]
}

// changeWitness adds a fault while the tiebreaker moves.
func (s *faultySite) changeWitness() {
	next := s.unusedWitness()
	s.recordFault("change of witness", next.port)
	s.setConfig(s.pick(s.masterNames), "p2p.witness", next.spec)
	hold(s.t, time.Duration(s.rand.IntN(8000))*time.Millisecond)
	s.addFault()
}

func (s *faultySite) changeToUnreachableWitness() {
	next := s.unusedWitness()
	next.stop()
	s.recordFault("change to an unreachable witness", next.port)
	s.setConfig(s.pick(s.masterNames), "p2p.witness", next.spec)
	s.holdFaults()
	s.addFault()
}
