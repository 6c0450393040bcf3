package sim

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/planner"
)

// Config configures a simulation. Zero values select defaults. Runs with the same Config, including Seed, are
// identical.
type Config struct {
	Seed   uint64
	Nodes  int          // default 5
	Policy roles.Policy // zero: three masters, no Kubernetes
	// Static holds the roles that nodes set in their own configuration, by index.
	Static map[int]roles.Role
	// Table is the table of nodes. The bootstrap ignores it, as if it were applied just afterwards.
	Table roles.NodeTable
	// Delay and Loss apply to every packet. Default: 1 ms, no loss.
	Delay time.Duration
	Loss  float64
	// PowerOnSpread is the period over which the machines are powered on. Default: 3 s.
	PowerOnSpread time.Duration
	// Handshake is the maximum time from discovery to connection. Default: 0.
	Handshake time.Duration
	// Slow is the fraction of nodes whose handshakes, packets and writes take ten times as long.
	Slow float64
	// LatePorts is the fraction of nodes whose switch port starts forwarding only 30 s after power-on.
	LatePorts float64
	// IndirectPairs is the fraction of node pairs without a direct path. They connect through a relay within a minute.
	IndirectPairs float64
	// Skew offsets each wall clock by up to an hour in either direction.
	Skew bool
	// SlowDisks is the fraction of nodes whose writes take up to two seconds.
	SlowDisks float64
	// FaultDuration is how long faults are injected, from the first power-on. Afterwards all are repaired.
	FaultDuration time.Duration
	// SettleTimeout is how long the site then has to converge. Default: 3 minutes.
	SettleTimeout time.Duration
	// Preformed starts with an established site, in which all nodes are members, have roles and know each other.
	Preformed bool
	// Decision proposes one decision after all nodes have roles, and waits until all live nodes have it.
	Decision bool
	// CoordinatorLost cuts the coordinator's power just before that proposal.
	CoordinatorLost bool
	// Idle finally measures the traffic of one idle minute.
	Idle bool
	// Trace receives a line for each fault and each change of leader.
	Trace func(string)

	ledger        ledger.Timing
	duplicateRate float64 // fraction of proposals that are repeated later
}

// Result is the outcome of a simulation.
type Result struct {
	Violations []string
	Sites      int // sites that elected a coordinator
	Replaced   int // masters that were replaced
	Moves      int // roles that were planned to move to a preferred node
	// Founded is when the first site formed, Assigned is when every node's replica had its role and address, and
	// Replicated is how long the decision took to reach every node. 0 means never.
	Founded, Assigned, Replicated time.Duration
	// DetectionTimes holds, for each power cut, the time until every live member had detected it.
	DetectionTimes []time.Duration
	// FalseDeaths is how often a live, reachable node was declared dead.
	FalseDeaths int
	// Gossip, Founding and Ledger are the total bytes sent until every node had its role.
	Gossip, Founding, Ledger int64
	Idle                     float64 // bytes sent per node and second during the idle minute
	Events                   uint64
	Plans                    int
	History                  []string // the entries of each site, for comparing runs
}

type world struct {
	queue
	cfg   Config
	rand  *rand.Rand
	net   network
	nodes []*node
	byID  map[string]int
	lans  []netip.Prefix

	sites     map[string]*site
	siteOrder []*site
	plans     map[uint64]*foundingPlan

	violations   []string
	abortedSites map[string]bool
	foundedBy    map[string]string
	founderOf    map[string]string
	promisedTo   []string

	foundedAt     time.Duration
	firstMember   []time.Duration
	assigned      []bool
	assignedCount int
	allAssignedAt time.Duration
	replicaCount  map[string]int
	replicatedAt  map[string]time.Duration
	planCount     int
	moves         int

	failures       map[int]*failure
	detectionTimes []time.Duration
	falseDeaths    int
}

type failure struct {
	at         time.Duration
	detectedBy map[int]bool
	complete   bool
}

// Run runs one simulation.
func Run(cfg Config) Result {
	w := newWorld(cfg)
	if w.cfg.Preformed {
		w.preform()
		w.run(5*time.Second, never)
	} else {
		w.powerOnAll()
	}
	if w.cfg.FaultDuration > 0 {
		w.scheduleFaults()
		w.run(w.cfg.FaultDuration, never)
		w.repair()
		w.run(w.now+w.cfg.SettleTimeout, never)
	} else if !w.cfg.Preformed {
		w.run(w.cfg.SettleTimeout, func() bool { return w.allAssignedAt > 0 })
	}
	r := Result{}
	for _, n := range w.nodes {
		r.Gossip += n.bytes[trafficGossip]
		r.Founding += n.bytes[trafficFounding]
		r.Ledger += n.bytes[trafficLedger]
	}
	if w.cfg.Decision {
		r.Replicated = w.measureDecision()
	}
	if w.cfg.Idle {
		w.run(w.now+2*time.Minute, never) // let the initial gossip subside
		before := w.bytesSent()
		w.run(w.now+time.Minute, never)
		r.Idle = float64(w.bytesSent()-before) / 60 / float64(len(w.nodes))
	}
	w.run(w.now+5*time.Second, never) // deliver messages in flight
	w.checkFinalState()
	r.Moves = w.moves
	r.Violations, r.Founded, r.Assigned = w.violations, w.foundedAt, w.allAssignedAt
	r.DetectionTimes, r.FalseDeaths, r.Events, r.Plans = w.detectionTimes, w.falseDeaths, w.seq, w.planCount
	for _, s := range w.siteOrder {
		if s.term > 0 {
			r.Sites++
		}
		r.Replaced += s.replaced
		r.History = append(r.History, s.history()...)
	}
	return r
}

func never() bool { return false }

func newWorld(cfg Config) *world {
	if cfg.Nodes == 0 {
		cfg.Nodes = 5
	}
	if cfg.Policy.MasterCount() == 0 || cfg.Policy == (roles.Policy{}) {
		cfg.Policy = roles.DefaultPolicy()
		cfg.Policy.Kubernetes = false // the model has no etcd from which to remove a lost master
		cfg.Policy.HA, cfg.Policy.AdditionalMasters = cfg.Nodes >= 3, 0
		if cfg.Policy.HA {
			cfg.Policy.AdditionalMasters = 2
		}
		cfg.Policy.MinimumNodes = min(cfg.Nodes, 3)
	}
	if cfg.Delay == 0 {
		cfg.Delay = time.Millisecond
	}
	if cfg.PowerOnSpread == 0 {
		cfg.PowerOnSpread = 3 * time.Second
	}
	if cfg.SettleTimeout == 0 {
		cfg.SettleTimeout = 3 * time.Minute
	}
	cfg.ledger = ledger.DefaultTiming()
	cfg.duplicateRate = 0.05
	w := &world{
		cfg: cfg, rand: rand.New(rand.NewPCG(cfg.Seed, 0x6d7573746572)), byID: map[string]int{},
		lans:  []netip.Prefix{netip.MustParsePrefix("192.168.1.0/24")},
		sites: map[string]*site{}, plans: map[uint64]*foundingPlan{}, abortedSites: map[string]bool{},
		foundedBy: map[string]string{}, founderOf: map[string]string{}, replicaCount: map[string]int{},
		replicatedAt: map[string]time.Duration{}, failures: map[int]*failure{},
		promisedTo: make([]string, cfg.Nodes), firstMember: make([]time.Duration, cfg.Nodes),
		assigned: make([]bool, cfg.Nodes),
	}
	w.net = network{delay: cfg.Delay, loss: cfg.Loss, group: make([]int, cfg.Nodes), cutLinks: map[link]bool{}}
	// Skew has its own generator, so that enabling it changes no other random choice.
	skew := rand.New(rand.NewPCG(cfg.Seed, 0x636c6f636b))
	for i := range cfg.Nodes {
		n := &node{w: w, index: i, id: newNodeID(i), server: -1}
		n.fsync = w.randomDuration(500*time.Microsecond, 8*time.Millisecond)
		if w.rand.Float64() < cfg.SlowDisks {
			n.fsync = w.randomDuration(100*time.Millisecond, 2*time.Second)
		}
		if cfg.Slow > 0 && w.rand.Float64() < cfg.Slow {
			n.slow = true
			n.fsync *= slowFactor
		}
		if off := time.Duration(skew.Int64N(int64(2*time.Hour))) - time.Hour; cfg.Skew {
			n.skew = off
		}
		w.nodes = append(w.nodes, n)
		w.byID[n.id] = i
	}
	return w
}

// powerOnAll powers on the machines at random times within PowerOnSpread.
func (w *world) powerOnAll() {
	for _, n := range w.nodes {
		power := w.randomDuration(0, w.cfg.PowerOnSpread)
		w.after(power, n.powerOn)
		if w.cfg.LatePorts > 0 && w.rand.Float64() < w.cfg.LatePorts {
			w.net.group[n.index] = len(w.nodes) + n.index
			w.after(power+portDelay, func() { w.net.group[n.index] = 0 })
		}
	}
}

// portDelay is how long a switch with spanning tree listens and learns before it forwards (IEEE 802.1D).
const portDelay = 30 * time.Second

// preform creates an established site. Its first nodes are the masters.
func (w *world) preform() {
	var all []planner.Candidate
	for i := range min(len(w.nodes), roles.MaxFounders) {
		all = append(all, w.candidate(i))
	}
	first := slices.MinFunc(all, func(a, b planner.Candidate) int { return cmp.Compare(a.ID, b.ID) })
	plan, reasons := planner.PlanFounding(first.ID, all)
	if len(reasons) > 0 {
		w.violate("bootstrap of a settled site is blocked: %v", reasons)
		return
	}
	cert := founding.Certificate{Genesis: founding.Genesis{
		Site: fmt.Sprintf("%016x", w.rand.Uint64()), Range: plan.Range.String(),
		Policy: must(json.Marshal(plan.Policy)),
	}}
	for _, id := range plan.Founders {
		cert.Genesis.Founders = append(cert.Genesis.Founders, string(id))
	}
	for _, id := range plan.Masters {
		cert.Genesis.Masters = append(cert.Genesis.Masters, string(id))
	}
	s := w.site(cert)
	state := *s.entries[0].state
	for i, n := range w.nodes {
		if !slices.Contains(plan.Founders, roles.NodeID(n.id)) {
			state.Members = append(state.Members, w.member(i, uint64(len(state.Members))))
		}
	}
	in := roles.Input{State: state, Health: map[roles.NodeID]roles.Health{}, Self: plan.Masters[0]}
	for _, n := range w.nodes {
		in.Health[roles.NodeID(n.id)] = roles.Health{Alive: true, LANs: w.lans}
	}
	state = roles.Apply(state, planner.Next(in).Decisions...)
	s.entries = append(s.entries, entry{state: &state, at: w.now, size: 4096})
	for _, n := range w.nodes {
		n.disk.site, n.disk.appliedIndex = s, s.head()
		n.reconcileVoter()
		n.disk.raftIndex = s.head()
		n.powerOn()
		n.receiving = s.head()
		w.recordAssigned(n)
	}
	for _, n := range w.nodes {
		g := n.gossip
		g.broadcasts, g.aliveCount, g.hash, g.lastChange = nil, len(w.nodes), 0, n.clock()
		n.knownList = n.knownList[:0]
		for i := range w.nodes {
			g.views[i] = peerState{state: alive, incarnation: 1, fact: 1, since: n.clock()}
			g.hash += hashVersion(i, 1)
			n.known[i] = true
			n.knownList = append(n.knownList, i)
		}
	}
}

func must(raw []byte, err error) []byte {
	if err != nil {
		panic(err) // a policy is always encodable
	}
	return raw
}

func (w *world) randomDuration(low, high time.Duration) time.Duration {
	if high <= low {
		return low
	}
	return low + time.Duration(w.rand.Int64N(int64(high-low)))
}

func (w *world) trace(format string, args ...any) {
	if w.cfg.Trace != nil {
		w.cfg.Trace(fmt.Sprintf("%8.3fs ", w.now.Seconds()) + fmt.Sprintf(format, args...))
	}
}

func (w *world) bytesSent() (all int64) {
	for _, n := range w.nodes {
		for _, b := range n.bytes {
			all += b
		}
	}
	return all
}

func (w *world) upMembers(s *site) int {
	count := 0
	for _, n := range w.nodes {
		if n.up && n.disk.site == s {
			count++
		}
	}
	return count
}

// measureDecision commits one decision in the largest site and returns how long it took to reach every live member.
func (w *world) measureDecision() time.Duration {
	const mark = "decision"
	var s *site
	for _, other := range w.siteOrder {
		if s == nil || w.upMembers(other) > w.upMembers(s) {
			s = other
		}
	}
	if s == nil {
		return 0
	}
	if c := s.coordinator; w.cfg.CoordinatorLost && c >= 0 {
		w.nodes[c].powerOff()
	}
	start := w.now
	var try func()
	try = func() {
		if w.replicaCount[mark] > 0 {
			return
		}
		from := w.rand.IntN(len(w.nodes))
		if n := w.nodes[from]; n.up && n.disk.site == s {
			s.propose(from, &proposal{
				description: "a decision", size: entryOverhead + decisionSize, mark: mark,
				apply: func(state roles.State) *roles.State {
					for _, e := range s.entries {
						if e.mark == mark {
							return nil
						}
					}
					next := state
					return &next
				},
			})
		}
		w.after(w.cfg.ledger.ProposeAttemptTimeout, try)
	}
	try()
	w.run(w.now+2*time.Minute, func() bool { return w.replicatedAt[mark] > 0 })
	if w.replicatedAt[mark] == 0 {
		return 0
	}
	return w.replicatedAt[mark] - start
}

// recordFailure starts measuring the time to detect a node's failure.
func (w *world) recordFailure(index int) {
	w.failures[index] = &failure{at: w.now, detectedBy: map[int]bool{}}
	w.trace("n%d loses power", index+1)
}

// recordDetection records that one node (by) has declared another (index) dead.
func (w *world) recordDetection(by, index int) {
	n := w.nodes[index]
	if n.up {
		if n.gossip != nil && w.nodes[by].gossip != nil && n.gossip.label == w.nodes[by].gossip.label &&
			w.isConnected(by, index) {
			w.falseDeaths++
		}
		return
	}
	d := w.failures[index]
	if d == nil || d.complete {
		return
	}
	d.detectedBy[by] = true
	for _, other := range w.nodes {
		if other.up && other.disk.site == n.disk.site && other.disk.site != nil && !d.detectedBy[other.index] {
			return
		}
	}
	d.complete = true
	w.detectionTimes = append(w.detectionTimes, w.now-d.at)
}

// history describes every entry, so that two runs can be compared.
func (s *site) history() []string {
	var all []string
	for i, e := range s.entries {
		all = append(all, fmt.Sprintf("%s/%d %v members=%d addresses=%d epoch=%+v",
			s.id, i, e.at, len(e.state.Members), len(e.state.Addresses), e.state.Epoch))
	}
	return all
}
