package node

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/node/controller/checks"
	"github.com/muster-edge/muster/node/controller/coordinator"
	"github.com/muster-edge/muster/node/controller/failover"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/roles"
)

// conditions returns what is wrong or pending on this node and, as far as it can see, in its site. A node that is not
// running always has an error or a pending condition.
func (v *statusView) conditions() condition.Reports {
	all := condition.List{checks.WriteFailure(v.phases.writeError()), v.localAddrs.CheckLink()}
	if host := v.host.Load(); host != nil {
		all = append(all, refusalByPeers(host))
		if err := host.Refusals().IdentityConflict(); err != nil {
			all = append(all, condition.IdentityConflict.New(), condition.TypeIdentityConflict.Warning(
				"The duplicate identity key was detected on an incoming connection: {error}.", "error", err))
		}
		all = append(all, v.sites.Conflicts()...)
	}
	reported := v.loop.Conditions()
	all = append(all, reported...)
	for _, warning := range v.configWarnings() {
		all = append(all, condition.ConfigWarning.New("warning", warning))
	}
	all = append(all, v.notifier.Failure())
	if m := v.state.member.Load(); m != nil {
		all = append(all, v.memberConditions(m, reported)...)
	}
	for i := range all {
		if all[i].Node == v.self.String() {
			all[i].Node = ""
		}
	}
	reports := all.RootCauses(v.nodeName)
	if phase := v.phases.get(); phase.Phase != api.PhaseRunning && len(reports.Blocking()) == 0 {
		if phase.Condition.IsZero() || phase.Condition.Report(nil).Severity == condition.Warning {
			all = append(all, phase.Phase.Condition())
		}
		return append(all, phase.Condition).RootCauses(v.nodeName)
	}
	return reports
}

// configWarnings returns the configuration's warnings, except those that the site's policy disproves.
func (v *statusView) configWarnings() []string {
	if m := v.state.member.Load(); m != nil {
		if s, err := m.watch.Snapshot(); err == nil && s.State.Policy.UsesEtcd() {
			return v.config.WarningsWithEtcd(v.warnings)
		}
	}
	return v.warnings
}

// nodeName implements [condition.Names].
func (v *statusView) nodeName(id string) string { return v.agent.NodeName(roles.NodeID(id)) }

// memberConditions returns the conditions that only a member of a site can have, beyond those already reported.
func (v *statusView) memberConditions(m *siteMember, reported condition.List) condition.List {
	s, err := m.watch.Snapshot()
	if err != nil {
		return condition.LedgerRecordUnreadable.New("error", err).List()
	}
	view := siteView{
		self: s.Self, founded: s.IsFounded(), status: m.ledger.Status(), state: s.State, health: s.Health(time.Now()),
		etcdFull: s.IsEtcdFull(), reported: reported, isStarting: time.Since(m.startedAt) < reconnectTime,
	}
	all := append(view.conditions(), s.State.Reassignments.Blocked...)
	// Any other node's file is about to be replaced.
	if len(s.State.Members) > 0 && s.Configuration.Target == "" {
		all = append(all, policyDrift(desiredPolicy(v.configReader.Applied(), s.State.Policy), s.State.Policy)...)
	}
	all = append(all, failover.RemoteConditions(s)...)
	if s.IsMaster() {
		all = append(all, s.Rollout(time.Now()).ImageDrift()...)
	} else { // a master has a coordinator.VolumeMonitor
		for _, id := range view.unreachable(slices.Sorted(maps.Keys(s.State.Names))) {
			all = append(all, coordinator.UnknownVolumes(s, id, "this node is not a master").List()...)
		}
	}
	return append(all, v.localAddrs.RangeConflict(), member.LostMasterSettingsWarning(s, v.config))
}

// reconnectTime is how long a member gets to find the masters after its start, before it reports their quorum as lost.
const reconnectTime = 10 * time.Second

// siteView is what a member sees of its site.
type siteView struct {
	self     roles.NodeID
	founded  bool
	status   ledger.Status
	state    roles.State
	health   map[roles.NodeID]roles.Health
	etcdFull bool
	// isStarting is set for reconnectTime.
	isStarting bool
	// reported are the controllers' conditions. On the coordinator, they include what the role planner waits for.
	reported condition.List
}

func (v siteView) conditions() condition.List {
	all := slices.Concat(v.ledgerConditions(), v.overlapConditions(), v.identityConflicts())
	if v.founded && !v.status.HasQuorum {
		return append(all, v.quorumConditions()...)
	}
	all = append(all, v.etcdCondition().List()...)
	all = append(all, v.describeUnreachable(v.unexplainedAbsences())...)
	in := roles.Input{State: v.state, Health: v.health, Self: v.self}
	claims := v.state.HardwareClaims()
	for _, id := range v.unreachable(slices.Sorted(maps.Keys(v.state.Names))) {
		if m, found := in.Reinstalled(id); found {
			all = append(all, condition.NodeReinstalled.New("new", m.ID, "id", id).About(string(id)))
			delete(claims, id)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(claims)) {
		all = append(all, condition.HardwareClaimed.New("claimants", condition.IDs(claims[id])).About(string(id)))
	}
	isPlanned := v.reported.Has(condition.MasterSlotsOpen) || v.reported.Has(condition.MasterSlotsRequireNodes)
	if v.founded && !isPlanned {
		all = append(all, checks.MissingVoter(v.state).List()...)
	}
	// An initial master that failed before it enrolled is a Raft voter, but has no role.
	for _, id := range v.unreachable(v.state.FoundingMasters) {
		if _, enrolled := v.state.Member(id); !enrolled {
			all = append(all, condition.FounderUnreachable.New("duration", v.health[id].DeadFor).About(string(id)))
		}
	}
	return all
}

// identityConflicts reports the other members whose key is used by two machines.
func (v siteView) identityConflicts() (all condition.List) {
	for _, m := range v.state.ActiveMembers() {
		if m.ID != v.self && v.health[m.ID].Conflict {
			all = append(all, condition.IdentityConflict.New().About(string(m.ID)))
		}
	}
	return all
}

// unexplainedAbsences returns the offline members, except those that the planner reports along with what it will do.
func (v siteView) unexplainedAbsences() []roles.NodeID {
	var ids []roles.NodeID
	for _, m := range v.state.ActiveMembers() {
		explains := func(c condition.Condition) bool {
			isAboutLoss := c.Type == condition.TypeControlPlaneDegraded || c.Code == condition.ReplacementBlocked
			return c.Node == string(m.ID) && isAboutLoss
		}
		if !slices.ContainsFunc(v.reported, explains) && !v.state.HasJustJoined(m.ID, v.health[m.ID]) {
			ids = append(ids, m.ID)
		}
	}
	return v.unreachable(ids)
}

// ledgerConditions returns the conditions of this node's copy of the ledger.
func (v siteView) ledgerConditions() condition.List {
	s := v.status
	all := checks.WriteFailure(s.WriteErr).List()
	if s.Superseded > 0 {
		all = append(all, condition.TypeRecovering.Pending("A recovery replaced this node's ledger (generation {current}) "+
			"with generation {new}. The node will switch to the new ledger as soon as it reaches a master that has it.",
			"new", generations.Format(s.Superseded), "current", generations.Format(s.Site.Generation)))
	}
	if s.UnverifiedIndex > 0 {
		all = append(all, condition.TypeLedgerUnavailable.Warning("This node's ledger is at index {index}, "+
			"behind the workers at {available}. It accepts entries only from masters, and none is reachable.",
			"available", s.UnverifiedIndex, "index", s.Index))
	}
	if v.founded && !s.Voter && s.Upstream == "" {
		all = append(all, condition.LedgerUnreachable.New("masters", condition.IDs(v.state.Masters())))
	}
	return all
}

// overlapConditions reports an overlap between this node's networks and the mesh range, and each live node that needs
// an address which the mesh also uses. Every node runs this check, because an address conflict can cut it off from the
// coordinator.
func (v siteView) overlapConditions() (all condition.List) {
	mesh := v.state.Policy.Range
	if lan, found := roles.FindOverlap(mesh, v.health[v.self].LANs); found {
		all = append(all, condition.MeshRangeOverlap.New("network", lan, "range", mesh))
	}
	for _, m := range v.state.ActiveMembers() {
		h := v.health[m.ID]
		onMesh := v.state.Addresses[m.ID].IsValid() && (h.Alive || m.ID == v.self)
		if address, owner, found := v.state.FindAddressConflict(h.Addresses); found && onMesh {
			conflict := condition.MeshAddressConflict.New("address", address, "owner", owner, "range", mesh)
			all = append(all, conflict.About(string(m.ID)))
		}
	}
	return all
}

// lanWithMeshAddress returns a network of this node that contains a member's mesh address.
func (v siteView) lanWithMeshAddress() (netip.Prefix, bool) {
	for _, m := range v.state.ActiveMembers() {
		for _, lan := range v.health[v.self].LANs {
			if lan.Contains(v.state.Addresses[m.ID]) {
				return lan, true
			}
		}
	}
	return netip.Prefix{}, false
}

// quorumConditions explains why there is no coordinator.
func (v siteView) quorumConditions() condition.List {
	if v.isStarting {
		return condition.CoordinatorElection.New().List()
	}
	voters := site.NodeIDs(v.status.Voters)
	if len(voters) == 0 { // this master is about to become a voter, and does not know the others yet
		voters = v.state.Masters()
	}
	down := v.unreachable(voters)
	required := len(voters)/2 + 1
	missing := required - (len(voters) - len(down))
	if missing <= 0 && v.status.AwaitsVote {
		return append(condition.LedgerVoteMissing.New().List(), v.describeUnreachable(down)...)
	}
	if missing <= 0 {
		return append(condition.CoordinatorElection.New().List(), v.describeUnreachable(down)...)
	}
	lan, overlaps := v.lanWithMeshAddress()
	if !overlaps && v.isCutOff(voters) { // the masters may be fine, so do not suggest a recovery
		return condition.LedgerUnreachable.New("masters", condition.IDs(v.state.Masters())).List()
	}
	lost := condition.QuorumLost.New("required", required, "total", len(voters), "missing", missing, "nodes", condition.IDs(down))
	isHalfOfPair := len(voters) == 2 && len(down) == 1
	switch t := v.state.Tiebreaker; {
	case overlaps: // the masters may be intact, so recovery is not advised
		lost = condition.QuorumLostInOverlap.New("nodes", condition.IDs(down), "network", lan, "range", v.state.Policy.Range)
	case isHalfOfPair && t.IsAssigned():
		lost = condition.QuorumLostWithWitness.New("nodes", condition.IDs(down), "witness", t.WitnessAddress())
	}
	// QuorumLost suppresses EtcdQuorumLost, which in turn suppresses the failures of the API servers.
	all := append(lost.List(), v.etcdCondition().List()...)
	hadDatastore := site.NeedsDatastoreBackup(v.state, v.health) && v.state.CAHash() != ""
	if len(down) == len(voters) && hadDatastore && !overlaps {
		all = append(all, condition.DatastoreUnreachable.New())
	}
	return append(all, v.describeUnreachable(down)...)
}

// isCutOff reports whether this node is a worker that can reach neither the voters nor the other workers. The likely
// cause is then its own network.
func (v siteView) isCutOff(voters []roles.NodeID) bool {
	var others []roles.NodeID
	for _, m := range v.state.Members {
		if m.ID != v.self {
			others = append(others, m.ID)
		}
	}
	hasOtherWorkers := slices.ContainsFunc(others, func(id roles.NodeID) bool { return !slices.Contains(voters, id) })
	return !slices.Contains(voters, v.self) && hasOtherWorkers && len(v.unreachable(others)) == len(others)
}

// etcdCondition returns why Kubernetes accepts no writes, if the facts of the masters show it.
func (v siteView) etcdCondition() condition.Condition {
	if v.etcdFull {
		return condition.EtcdFull.New()
	}
	var voters int
	var down []roles.NodeID
	for _, id := range v.state.Masters() {
		h := v.health[id]
		if h.EtcdServing {
			return condition.Condition{}
		}
		voters = max(voters, h.EtcdVoters)
		if !h.Alive || h.Stopped {
			down = append(down, id)
		}
	}
	if voters == 0 || len(down) == 0 { // there is no etcd, or its members are electing a leader
		return condition.Condition{}
	}
	return condition.EtcdQuorumLost.New("needed", voters/2+1, "total", voters, "nodes", condition.IDs(down))
}

// unreachable returns those of ids that are other nodes and not alive.
func (v siteView) unreachable(ids []roles.NodeID) []roles.NodeID {
	return slices.DeleteFunc(slices.Clone(ids), func(id roles.NodeID) bool { return id == v.self || v.health[id].Alive })
}

func (v siteView) describeUnreachable(ids []roles.NodeID) condition.List {
	var all condition.List
	for _, id := range ids {
		all = append(all, v.health[id].Absence(id).About(string(id)))
	}
	return all
}

// desiredPolicy returns the policy that c specifies. Settings that c leaves at their default take the site's current
// value, because the founders' files may have set them.
func desiredPolicy(c *config.Config, site roles.Policy) roles.Policy {
	own := member.PolicyOf(c)
	own.MinimumNodes = site.MinimumNodes // it applied only when the site was founded
	if c.Origin("p2p.replace_after").IsDefault() {
		own.ReplaceAfter = site.ReplaceAfter
	}
	if c.Origin("p2p.failover_after").IsDefault() {
		own.FailoverAfter = site.FailoverAfter
	}
	if c.Origin("p2p.dynamic_roles").IsDefault() {
		own.DynamicRoles = site.DynamicRoles
	}
	if c.Origin("p2p.join").IsDefault() {
		own.Join = site.Join
	}
	omitsKairosKeys := c.Origin("p2p.auto.ha.enable").IsDefault() && c.Origin("p2p.auto.ha.master_nodes").IsDefault()
	if omitsKairosKeys && c.Origin("p2p.masters").IsDefault() {
		own.HA, own.AdditionalMasters = site.HA, site.AdditionalMasters
	}
	if c.Origin("p2p.auto.enable").IsDefault() {
		own.Auto = site.Auto
	}
	if c.Origin("kubevip.eip").IsDefault() {
		own.VIP = site.VIP
	}
	if c.Origin("p2p.witness").IsDefault() {
		own.Witness = site.Witness
	}
	return own
}

// policyDrift returns a condition for each setting in which this node's configuration differs from the site's policy.
func policyDrift(own, site roles.Policy) condition.List {
	var all condition.List
	for _, difference := range own.Drift(site) {
		all = append(all, condition.PolicyDrift.New("difference", difference))
	}
	return all
}
