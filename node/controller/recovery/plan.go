package recovery

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/roles"
)

// Input holds all inputs of a recovery plan.
type Input struct {
	Self       peer.ID
	Status     ledger.Status
	Survey     []ledger.SurveyResult  // starting with this node's result
	Own        decisions.View         // this node's copy of the ledger
	From       ledger.Snapshot        // the copy of [Input.Source]
	State      roles.State            // From, decoded
	Facts      map[peer.ID]site.Facts // the facts of other nodes
	Serving    bool                   // the local API server is serving
	EtcdVoters int                    // the voters of the local etcd, or 0 if unknown
	KnownCA    string                 // the hash of the CA on this node's disk, "" if there is none
	// HasDatastore reports that this node's disk holds the datastore of a server.
	HasDatastore     bool
	DatastoreCorrupt bool      // K3s cannot start with that datastore
	LastInSync       time.Time // when this etcd was last up to date, or zero if unknown
	LoseNewer        bool
	Name             func(peer.ID) string
	// Backup is set if the cluster is restored from a lost master's snapshot that this node stores.
	Backup *Backup
}

// Backup is a snapshot of a cluster whose masters are all lost, with the secrets that are needed to restore it.
type Backup struct {
	Snapshot string // its name on this node
	Kind     snapshot.Kind
	CAHash   string
	// ServerToken encrypts the cluster's keys in the datastore, and Key decrypted the snapshot.
	ServerToken, Key string
	Now              time.Time
}

// Source returns the node with the newest copy of the ledger in this node's generation. This node wins a tie.
func (in Input) Source() peer.ID {
	best := in.Survey[0]
	for _, s := range in.Survey[1:] {
		newer := s.Site == best.Site && s.Index > best.Index
		if newer && (in.isTrusted(s.Node) || !in.LoseNewer) {
			best = s
		}
	}
	return best.Node
}

// isTrusted reports whether a node's copy of the ledger can be used without verification. Copies are not signed, so a
// worker can forge its own.
func (in Input) isTrusted(id peer.ID) bool {
	return id == in.Self || slices.Contains(ledger.Masters(in.Own), id)
}

// unverifiedChanges returns the privileged keys in which the source's copy of the ledger differs from this node's. It
// returns nil if the source is trusted.
func (in Input) unverifiedChanges() []string {
	if in.isTrusted(in.Source()) {
		return nil
	}
	return privilegedChanges(in.Own, in.From.View())
}

// privilegedChanges returns the keys in which two copies of the ledger differ, sorted. It omits the few kinds of record
// that grant no access.
func privilegedChanges(own, other decisions.View) []string {
	unprivileged := []string{roles.PrefixAddress, roles.PrefixName, roles.KeyCounter, roles.KeyVIP}
	if slices.Equal(ledger.Masters(own), ledger.Masters(other)) {
		unprivileged = append(unprivileged, roles.PrefixRole)
	}
	var keys []string
	for _, e := range append(own.List(""), other.List("")...) {
		before, existed := own.Get(e.Key)
		after, exists := other.Get(e.Key)
		same := existed && exists && bytes.Equal(before.Value, after.Value)
		kind, _, perNode := strings.Cut(e.Key, "/")
		if perNode {
			kind += "/"
		}
		// What the site has already assigned to a node does not change.
		reassigned := existed && perNode
		if !same && (reassigned || !slices.Contains(unprivileged, kind)) {
			keys = append(keys, e.Key)
		}
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

func (in Input) isReachable(id peer.ID) bool {
	return slices.ContainsFunc(in.Survey, func(s ledger.SurveyResult) bool { return s.Node == id })
}

func (in Input) isMaster() bool { return in.State.Roles[site.NodeID(in.Self)].IsMaster() }

// holdsClusterData reports whether a node has the cluster's datastore. A master that never joined the cluster, or was
// wiped and has not rejoined, has the role but no data. Recovering from it would make all other nodes wipe the
// remaining data.
func (in Input) holdsClusterData(id peer.ID) bool {
	epoch, roleGen := in.State.Epoch, in.State.RoleGenerations[site.NodeID(id)]
	switch {
	case !in.State.Roles[site.NodeID(id)].IsMaster():
		return false
	case !in.State.Policy.Kubernetes, in.State.Policy.ExternalDB != "", epoch == nil, epoch.CAHash == "":
		return true
	case roleGen.IsPending():
		return false
	case id == in.Self:
		// K3s restores a missing CA from the datastore.
		return in.HasDatastore && (in.KnownCA == "" || in.KnownCA == epoch.CAHash)
	}
	return in.Facts[id].Kubernetes.CAHash == epoch.CAHash
}

// Plan describes the effects of a recovery, and what blocks it.
func (in Input) Plan() api.RecoveryPlan {
	own := in.Status.Site
	p := api.RecoveryPlan{
		Site: own.ID, From: generations.Format(own.Generation),
		Generation: fmt.Sprint(generations.Number(in.highestGeneration()) + 1),
		Node:       in.Name(in.Self), NodeID: in.Self.String(), Source: in.Name(in.Source()), Index: in.From.View().Index(),
		Copies: []api.RecoveryCopy{}, Masters: []string{in.Name(in.Self)}, LostMasters: []string{}, LostData: []string{},
		NeedsConfirmation: !slices.Contains(ledger.Masters(in.Own), in.Self),
	}
	for _, s := range in.Survey {
		p.Copies = append(p.Copies, api.RecoveryCopy{
			Node: in.Name(s.Node), ID: s.Node.String(), Generation: generations.Format(s.Site.Generation),
			Index: s.Index, Voter: s.Voter,
		})
	}
	for _, id := range in.masters() {
		switch {
		case id == in.Self:
		case in.isReachable(id):
			p.Masters = append(p.Masters, in.Name(id))
		default:
			p.LostMasters = append(p.LostMasters, in.Name(id))
		}
	}
	p.Kubernetes = in.describeKubernetes()
	p.LostData = in.losses(p)
	p.Blockers = in.refusals().RootCauses(func(id string) string { return site.NameOf(roles.NodeID(id), in.Name) })
	return p
}

// masters returns the masters according to the source's copy.
func (in Input) masters() []peer.ID { return ledger.Masters(in.From.View()) }

// highestGeneration returns the highest generation seen on any node.
func (in Input) highestGeneration() uint64 {
	highest := max(in.Status.Site.Generation, in.Status.Superseded)
	consider := func(claimed uint64) {
		// Ignore a reported generation that is so high that other nodes would reject the next one.
		if generations.Supersedes(generations.Next(claimed), in.Status.Site.Generation) {
			highest = max(highest, claimed)
		}
	}
	for _, s := range in.Survey {
		consider(s.Site.Generation)
	}
	for id, f := range in.Facts {
		if ledger.IsMember(in.From.View(), id) {
			consider(f.Ledger.Generation)
		}
	}
	return highest
}

// refusals returns the reasons against a recovery.
func (in Input) refusals() condition.List {
	var all condition.List
	own := in.Status.Site
	voting := 0
	for _, s := range in.Survey {
		generation := generations.Format(s.Site.Generation)
		switch {
		case s.Site != own && in.LoseNewer && !in.isTrusted(s.Node):
		case generations.Supersedes(s.Site.Generation, own.Generation):
			all = append(all, condition.NewerGenerationExists.New("node", s.Node, "generation", generation))
		case s.Site != own:
			all = append(all, condition.RivalGenerationExists.New(
				"node", s.Node, "other", generation, "generation", generations.Format(own.Generation)))
		case s.Coordinator == in.Self.String() && in.isStranded():
		case s.Coordinator != "":
			all = append(all, condition.QuorumExists.New("node", s.Node, "coordinator", s.Coordinator))
		case s.Voter && !s.AwaitsVote && slices.Contains(in.Status.Voters, s.Node):
			voting++
		}
	}
	if total := len(in.Status.Voters); total > 0 && voting > total/2 {
		all = append(all, condition.QuorumReachable.New("online", voting, "total", total))
	}
	if !in.LoseNewer {
		all = append(all, in.unreachableNewerCopies()...)
	}
	if keys := in.unverifiedChanges(); len(keys) > 0 {
		all = append(all, condition.NewestCopyUnverified.New("node", in.Source(), "keys", keys))
	}
	if in.holdsClusterData(in.Self) {
		return append(all, in.refusalsWithData()...)
	}
	return append(all, in.refusalsWithoutData()...)
}

// refusalsWithData returns the reasons against continuing from this node's datastore.
func (in Input) refusalsWithData() (all condition.List) {
	if in.DatastoreCorrupt {
		for _, id := range in.reachableMasters() {
			if in.holdsClusterData(id) && !in.Facts[id].Kubernetes.Corrupt {
				all = append(all, condition.IntactDatastoreElsewhere.New("master", id))
			}
		}
	}
	servesWithPeers := in.Serving && in.EtcdVoters != 1 && in.State.UsesEtcd()
	// A master that lost its Raft log still counts towards etcd's quorum, but no longer towards the ledger's.
	lostVote := slices.ContainsFunc(in.Survey, func(s ledger.SurveyResult) bool { return s.AwaitsVote && in.isTrusted(s.Node) })
	if servesWithPeers && len(in.masters()) > 1 && !lostVote {
		all = append(all, condition.EtcdQuorumExists.New())
	}
	return all
}

// refusalsWithoutData returns the reasons against continuing on a node that has no datastore.
func (in Input) refusalsWithoutData() (all condition.List) {
	for _, id := range in.reachableMasters() {
		if in.holdsClusterData(id) || !in.isMaster() {
			all = append(all, condition.DatastoreElsewhere.New("master", id))
		}
	}
	if in.Backup != nil && in.State.CAHash() != in.Backup.CAHash {
		all = append(all, condition.SnapshotOfOtherCluster.New())
	}
	if in.State.Policy.ExternalDB != "" && !in.isMaster() {
		all = append(all, condition.ServerTokenUnreadable.New())
	}
	return all
}

// reachableMasters returns the other masters that responded to the survey.
func (in Input) reachableMasters() []peer.ID {
	return slices.DeleteFunc(in.masters(), func(id peer.ID) bool { return id == in.Self || !in.isReachable(id) })
}

// isStranded reports whether this master has quorum only through the tiebreaker, but had not joined etcd when the other
// founding master was lost. If that one's disk is lost, only a recovery ends the wait.
func (in Input) isStranded() bool {
	lacksData := !in.Serving && !in.holdsClusterData(in.Self)
	isReachable := func(id roles.NodeID) bool {
		other, err := site.PeerOf(id)
		return err != nil || (other != in.Self && in.isReachable(other))
	}
	return lacksData && in.State.Tiebreaker.IsAssigned() && !slices.ContainsFunc(in.State.Masters(), isReachable)
}

// unreachableNewerCopies returns the unreachable nodes that were last seen with a newer ledger than any that was found.
func (in Input) unreachableNewerCopies() (all condition.List) {
	index := in.From.View().Index()
	for _, id := range slices.Sorted(maps.Keys(in.Facts)) {
		if in.isReachable(id) || !ledger.IsMember(in.From.View(), id) {
			continue
		}
		switch l := in.Facts[id].Ledger; {
		case generations.Supersedes(l.Generation, in.Status.Site.Generation):
			all = append(all, condition.NewerGenerationUnreachable.New(
				"node", id, "generation", generations.Format(l.Generation)))
		case l.Generation == in.Status.Site.Generation && l.Index > index:
			all = append(all, condition.NewerCopyUnreachable.New("node", id, "index", l.Index, "available", index))
		}
	}
	return all
}

// describeKubernetes describes the effect on the cluster.
func (in Input) describeKubernetes() string {
	switch {
	case !in.State.Policy.Kubernetes:
		return "Kubernetes is disabled."
	case in.State.Policy.ExternalDB != "":
		return "Kubernetes continues with its external datastore."
	case !in.holdsClusterData(in.Self) && in.Backup != nil:
		return "Kubernetes is restored from snapshot " + in.Backup.Snapshot + " on this node."
	case !in.holdsClusterData(in.Self):
		return in.describeBackup() + "Kubernetes is reinitialised on this node with an EMPTY datastore, " +
			"because its data was on the lost masters. Every node wipes its cluster data and joins the new " +
			"cluster; local volumes are moved to a backup directory. Snapshots of the lost etcd depend on the " +
			"lost cluster's keys and cannot be restored into the new cluster, so apply your manifests again."
	case in.State.UsesEtcd() && len(in.masters()) > 1:
		return "Kubernetes continues with this node's etcd data. The API is down for about a minute while K3s " +
			"runs with --cluster-reset; pods keep running. The other masters wipe their cluster data and rejoin " +
			"as new etcd members, and workers restart K3s. Workers that replace lost masters first stop their " +
			"pods and wipe their cluster data, except for local volumes. Delete the Node objects of machines that " +
			"never return with `kubectl delete node`."
	}
	return "Kubernetes continues with this node's data."
}

// describeBackup describes which node stores a backup of the lost masters' datastore. It returns "" if none does.
func (in Input) describeBackup() string {
	for _, id := range in.masters() {
		if kept := in.Facts[id].Kubernetes.Backup; kept.Node != "" {
			return fmt.Sprintf("%s has a backup of the Kubernetes datastore from %s. To restore it, run "+
				"`muster snapshot restore` on that node instead. "+
				"Continuing with this recovery makes the backup unusable. ",
				site.NameOf(kept.Node, in.Name), kept.CreatedAt.Local().Format(time.DateTime))
		}
	}
	return ""
}

// losses lists what the recovery discards.
func (in Input) losses(p api.RecoveryPlan) []string {
	all := []string{fmt.Sprintf(
		"any ledger entries after index %d of generation %s that no reachable node has received", p.Index, p.From)}
	if len(p.LostMasters) > 0 {
		all = append(all, fmt.Sprintf("the master role of %s. Wipe a lost master before you start it on a network "+
			"where it cannot reach this node, or you risk a split brain. If it can reach this node, it steps down, "+
			"and wipes its Kubernetes data before it starts K3s",
			roles.JoinNames(p.LostMasters)))
	}
	holdsEtcd := in.State.UsesEtcd() && in.holdsClusterData(in.Self)
	if holdsEtcd && len(p.LostMasters) > 0 && !in.LastInSync.IsZero() {
		all = append(all, fmt.Sprintf("any Kubernetes writes on %s that did not reach this master, "+
			"which was last in sync at %s",
			roles.JoinNames(p.LostMasters), in.LastInSync.Local().Format(time.DateTime)))
	}
	if holdsEtcd && len(in.masters()) > 1 {
		for _, id := range in.reachableMasters() {
			if in.holdsClusterData(id) {
				all = append(all, fmt.Sprintf("data that is only in %s's etcd. If this master was partitioned "+
					"while the others still had quorum, run `muster site recover` on that node instead", in.Name(id)))
			}
		}
	}
	if r := in.State.Replacement; r != nil {
		if old, err := site.PeerOf(r.Old); err == nil {
			all = append(all, fmt.Sprintf("the pending replacement or removal of %s (%s). "+
				"Request it again if it is still needed",
				in.Name(old), r.Reason))
		}
	}
	for id, f := range in.Facts {
		if !ledger.IsMember(in.From.View(), id) && f.Address.IsValid() {
			all = append(all, fmt.Sprintf("the membership of %s (%s), whose enrolment is missing from the recovered "+
				"ledger. Reset that node so that it rejoins",
				in.Name(id), f.Address))
		}
	}
	all = append(all, member.UnreadableMasterSettings(in.From.View(), in.Self)...)
	slices.Sort(all[1:])
	return all
}

// Order returns the options with which [ledger.Recover] executes the plan.
func (in Input) Order(p api.RecoveryPlan) (ledger.RecoveryOptions, error) {
	o := ledger.RecoveryOptions{From: in.From, HighestGeneration: in.highestGeneration()}
	var all error
	set := func(key string) func([]byte, error) {
		return func(value []byte, err error) {
			all = errors.Join(all, err)
			o.Changes = append(o.Changes, decisions.Op{Key: key, Value: value})
		}
	}
	role := func(id peer.ID, role roles.Role, reason string) {
		key := roles.RoleKey(site.NodeID(id))
		// A former master wipes its old data (see roles.RoleGeneration).
		next := roles.RoleRecord{Role: role, Reason: reason}
		if old, ok, err := roles.Read[roles.RoleRecord](in.From.View(), key); ok && err == nil {
			next.RoleGeneration, next.Cleared = old.Value.RoleGeneration, old.Value.Cleared
			next.RoleHistory = old.Value.RoleHistory
		}
		if id != in.Self || in.Backup != nil {
			next.RoleGeneration++
		}
		set(key)(roles.EncodeRecord(next))
	}
	view := in.From.View()
	for _, id := range in.masters() {
		switch {
		case id == in.Self:
		case !in.isReachable(id):
			o.Record.Lost = append(o.Record.Lost, id.String())
			role(id, roles.Worker, "master lost in the recovery to generation "+p.Generation)
		case in.State.Policy.Kubernetes:
			// This node will wipe its data (see actionAfterRecovery in package kubernetes), so the cluster must be
			// cleaned up before it rejoins.
			role(id, in.State.Roles[site.NodeID(id)], "rejoins after the recovery to generation "+p.Generation)
		}
	}
	if in.State.Replacement != nil {
		o.Changes = append(o.Changes, decisions.Op{Key: roles.KeyReplacement, Delete: true})
	}
	if view.IndexOf(roles.KeyVIP) > 0 { // it names the previous voters
		o.Changes = append(o.Changes, decisions.Op{Key: roles.KeyVIP, Delete: true})
	}
	if tiebreaker := in.State.Tiebreaker; tiebreaker != nil { // its vote state belongs to the previous voters
		set(roles.KeyTiebreaker)(roles.EncodeRecord(roles.Tiebreaker{N: tiebreaker.N}))
	}
	if in.State.Restore.InProgress() && in.Backup == nil { // the cluster continues with this node's data
		record, _, err := roles.Read[roles.Restore](view, roles.KeyRestore)
		all = errors.Join(all, err)
		record.Value.Step = roles.RestoreCancelled
		set(roles.KeyRestore)(record.Encode())
	}
	if in.holdsClusterData(in.Self) {
		o.Record.Kept = []string{in.Self.String()}
		formed := in.State.Epoch != nil && in.State.Epoch.Formed
		if formed && in.State.UsesEtcd() && len(in.masters()) > 1 {
			// This node's etcd will continue as the only member, and the other masters will rejoin it.
			record, _, err := roles.Read[roles.Epoch](view, roles.KeyEpoch)
			all = errors.Join(all, err)
			record.Value.Formed = false
			set(roles.KeyEpoch)(record.Encode())
		}
	} else {
		ownRole := roles.Master
		if in.State.Policy.HA && (in.Backup == nil || in.Backup.Kind != snapshot.SQLite) { // a SQLite snapshot must first migrate to etcd
			ownRole = roles.MasterInit
		}
		role(in.Self, ownRole, "all masters were lost in the recovery to generation "+p.Generation)
		if in.Backup != nil {
			// It is the same cluster, so the other nodes stay in it.
			epoch, _, err := roles.Read[roles.Epoch](view, roles.KeyEpoch)
			all = errors.Join(all, err)
			epoch.Value = *in.State.Epoch
			epoch.Value.Init, epoch.Value.Formed = site.NodeID(in.Self), false
			set(roles.KeyEpoch)(epoch.Encode())
			restore, _, err := roles.Read[roles.Restore](view, roles.KeyRestore)
			all = errors.Join(all, err)
			restore.Value = restore.Value.Next(site.NodeID(in.Self), in.Backup.Snapshot, "all masters were lost", in.Backup.Now)
			set(roles.KeyRestore)(restore.Encode())
		} else if in.State.Policy.Kubernetes {
			epoch := roles.Epoch{N: 1, Init: site.NodeID(in.Self)}
			if in.State.Epoch != nil {
				epoch.N = in.State.Epoch.N + 1
			}
			set(roles.KeyEpoch)(roles.EncodeRecord(epoch))
		}
		known := map[string]string{}
		if in.Backup != nil {
			// The key that opened the backup may be an old one that a former admin knows, so it seals nothing more.
			key, err := snapshot.NewKey(in.Backup.Key)
			all = errors.Join(all, err)
			known[roles.SecretServerToken], known[roles.SecretSnapshotKey] = in.Backup.ServerToken, key
			set(roles.KeySnapshotKey)(roles.EncodeRecord(roles.SnapshotKey{Unsaved: true}))
		}
		// These secrets are sealed to the lost masters.
		for _, name := range []string{roles.SecretServerToken, roles.SecretKubeconfig, roles.SecretSnapshotKey} {
			text, kept := known[name]
			for _, e := range view.List(roles.SecretKey(name)) {
				if !kept || e.Key != roles.SecretKey(name) {
					o.Changes = append(o.Changes, decisions.Op{Key: e.Key, Delete: true})
				}
			}
			if kept {
				sealed, err := secrets.Seal(secrets.LabelOf(view, name), []byte(text), []peer.ID{in.Self})
				all = errors.Join(all, err)
				set(roles.SecretKey(name))(sealed.Encode())
			}
		}
	}
	if next := in.nextAddress(); next > in.State.NextAddress {
		set(roles.KeyCounter)(roles.EncodeRecord(roles.Counter{Next: next}))
	}
	return o, all
}

// maxLostAddresses exceeds the number of addresses that lost ledger entries can have assigned. Without this limit, a
// node that claims a much higher address could exhaust the range.
const maxLostAddresses = 1024

// nextAddress returns an address counter beyond every address that a node is seen to use, because the entry that
// assigned it may be lost.
func (in Input) nextAddress() uint64 {
	next := in.State.NextAddress
	for _, f := range in.Facts {
		if !f.Address.IsValid() {
			continue
		}
		n, err := roles.AddressNumber(in.State.Policy.Range, f.Address)
		if err == nil && n < in.State.NextAddress+maxLostAddresses {
			next = max(next, n+1)
		}
	}
	return next
}
