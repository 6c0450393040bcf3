package kubernetes

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/roles"
)

// deed is what is done to this node's K3s and its data.
type deed string

const (
	rests    deed = ""            // nothing
	stops    deed = "stop"        // K3s ends, and the data stays
	copies   deed = "copy"        // a snapshot is taken, and K3s ends
	departs  deed = "depart"      // pods leave, and then K3s ends
	wipes    deed = "wipe"        // K3s ends, and what ties this node to the cluster goes
	resets   deed = "reset"       // etcd goes on with this node alone
	restores deed = "restore"     // a snapshot takes the datastore's place
	forgets  deed = "start again" // K3s ends, to read everything anew when it starts
	begins   deed = "start"       // K3s is to run as its spec says
	founds   deed = "start anew"  // the same, and what an earlier start left of etcd goes first
)

// fate is the next thing that becomes of this node's K3s and its data. After everything but rests, departs, begins and
// founds, the node looks again.
type fate struct {
	do deed
	// why is the reason, for the log and for events.
	why string
	// waits says what K3s waits for on this node.
	waits string
	// note is what the data is of from then on. It is written before K3s begins, and after anything else, so that what a
	// power cut interrupts begins again.
	note Note
	// returns says that a node which wipes comes back to the same cluster, whose pods look for their volumes here.
	returns bool
	// confirm is the record about which a majority has to say first that it still counts: a node that was frozen or cut
	// off acts on old decisions.
	confirm string
}

// circumstances are all that a fate depends on.
type circumstances struct {
	self       roles.NodeID
	state      roles.State
	revoked    bool
	removed    bool
	generation uint64 // of the ledger
	recoveries []ledger.Recovery

	noted Note      // what the data on the disk is of
	now   k3s.State // K3s as it was last seen
	// etcd is what this node's etcd last said of its members, and alone the member without which it was made to go on
	// since this agent began.
	etcd  []site.EtcdFacts
	alone string
	// stopped says that K3s was stopped because this node leaves its place. One that keeps ending does not run at times,
	// and starts by itself again.
	stopped bool
	// late says that K3s had its time to come up since this agent had it begin.
	late bool

	// reached says that the mesh carries this node's address.
	reached bool
	// held and cutOff say why K3s may not start yet, cutOff only where it never ran.
	held, cutOff string
	// hasDatastore reports that this node's disk holds the datastore of a server.
	hasDatastore bool
	// nodeIP is the address that Kubernetes is to know this node by, initialises says that its spec founds the cluster,
	// and unclear what is missing of that spec.
	nodeIP      netip.Addr
	initialises bool
	unclear     string
	// running are the other masters whose K3s still runs, by their names.
	running []string
}

// fateOf says what becomes of this node's K3s and its data now. The order counts: first what the site has gone on
// without, then what it waits for, then what the datastore that is kept has to go through, at last the start.
func fateOf(c circumstances) fate {
	role := c.state.Roles[c.self]
	switch wipe := c.superseded(); {
	case c.revoked && c.now.Running: // nobody plans with what runs here
		return fate{do: stops, why: "this node was revoked", note: c.noted}
	case c.revoked:
		return fate{}
	case c.removed && wipe.do == rests:
		return fate{waits: RemovedSentence}
	case c.removed:
		return wipe
	case !c.state.Policy.Kubernetes || role == roles.None || !c.reached:
		return fate{} // others explain
	case c.held != "":
		return fate{waits: c.held}
	case wipe.do != rests:
		return wipe
	}
	if may, why := roles.CanStart(c.state, c.self); !may {
		return c.mayNot(role, why)
	}
	switch {
	case c.cutOff != "" && !c.hasDatastore: // one that has a cluster says so and goes on
		return fate{waits: c.cutOff}
	case c.unclear != "":
		return fate{waits: c.unclear}
	}
	for _, step := range []func() fate{c.restored, c.recovered, c.survives, c.moved, c.counted} {
		if f := step(); f.do != rests || f.waits != "" {
			return f
		}
	}
	return c.start()
}

// superseded wipes data that the site has gone on without: of an epoch that it has given up (history S4: an init master
// that was away for too long comes back with a cluster of its own, which nobody may ever join), of a generation in which
// this node was a server and was given up (S7), or of what this node was before it was replaced or promoted (S12).
func (c circumstances) superseded() fate {
	must, why := roles.MustWipe(c.state, c.self, c.noted.Data())
	if judged, sentence := afterRecovery(c.noted, c.recoveries, string(c.self)); !must && judged == wipes {
		must, why = true, sentence
	}
	if !must {
		return fate{}
	}
	// Nothing is left that anybody started.
	after := Note{Generation: c.generation, Tenure: c.state.RoleGenerations[c.self].N}
	if c.state.Epoch != nil && c.state.Roles[c.self] != roles.None && !c.removed {
		after.Epoch = c.state.Epoch.N
	}
	returns := c.state.Epoch != nil && c.state.Epoch.N == c.noted.Epoch && !c.removed
	return fate{do: wipes, why: why, note: after, returns: returns}
}

// mayNot ends a K3s that must not go on where its role does not let it start.
func (c circumstances) mayNot(role roles.Role, why string) fate {
	f := fate{waits: api.WithNodeSubject(why), why: why, note: c.noted}
	r := c.state.Replacement
	switch {
	case role.IsMaster() && c.state.Restore.InProgress() && c.now.Running:
		// Another master starts from a snapshot. What is here goes if that serves, and the disk of the other one may be
		// lost the next moment.
		f.do = copies
	case r == nil || r.Old != c.self || r.Step == roles.StepJoin || c.stopped && !c.now.Running:
	case r.Request != "":
		f.do = departs
	default: // what is removed from etcd while it runs would join again by itself
		f.do = stops
	}
	return f
}

// restored has this node's K3s go with a cluster that goes back to a snapshot, once. It comes before a reset, which fails
// for ever where the datastore is damaged.
func (c circumstances) restored() fate {
	last := c.state.Restore
	if last == nil || c.noted.Restored == last.N {
		return fate{}
	}
	after := c.noted
	after.Restored = last.N
	switch {
	case last.Step == roles.RestoreDone && c.now.Running:
		// It may have watched what the snapshot never heard of, see afterRecovery.
		return fate{do: forgets, note: after, why: "the cluster went back to a snapshot"}
	case last.Node != c.self || last.Step != roles.RestoreStarted:
		return fate{}
	case len(c.running) > 0:
		return fate{waits: fmt.Sprintf("the cluster goes back to the snapshot %s here once %s has stopped its Kubernetes",
			last.Snapshot, c.running[0])}
	}
	after.Address = netip.Addr{}
	return fate{do: restores, note: after, why: last.Snapshot, confirm: roles.KeyRestore}
}

// recovered does, once, what a recovery of the ledger asks of the K3s that is kept. The server becomes the only member
// of its etcd, for the votes of the masters that were given up are missing there as they are in Raft.
func (c circumstances) recovered() fate {
	judged, _ := afterRecovery(c.noted, c.recoveries, string(c.self))
	if judged == rests || !c.state.HasEtcd() {
		return fate{}
	}
	after := c.noted
	after.Generation = c.generation
	if judged == forgets {
		return fate{do: forgets, note: after, why: "the site was recovered, and its datastore may lack what this node has seen"}
	}
	after.Address = netip.Addr{}
	return fate{do: resets, note: after, why: "the site was recovered, and the other masters were given up"}
}

// survives makes this node the only member of its etcd, once, when the site has decided that the other one is lost and
// the two were all of it (history S16). It does nothing while its own etcd says anything else.
func (c circumstances) survives() fate {
	r := c.state.Replacement
	if r == nil || r.Survivor != c.self || r.Step != roles.StepRemove || !c.state.UsesEtcd() ||
		c.state.CAHash() == "" || c.alone == r.EtcdMember || !AllOfEtcd(c.etcd, r.EtcdMember) {
		return fate{}
	}
	after := c.noted
	after.Address = netip.Addr{}
	return fate{do: resets, note: after, why: c.state.DisplayName(r.Old) + " was the only other member: " + r.Reason}
}

// moved says, of a master whose etcd the others look for at an address that it no longer has, what helps.
func (c circumstances) moved() fate {
	was := c.noted.Address
	if !c.hasDatastore || !was.IsValid() || was == c.nodeIP || !c.noted.Server || !c.state.Roles[c.self].IsMaster() ||
		!c.state.UsesEtcd() {
		return fate{}
	}
	return fate{waits: fmt.Sprintf("this master's address was %s when it joined etcd and is %s now, and the other masters look for it at the old one: "+
		"give it that back (a reservation in DHCP; p2p.vpn.use as it was), or run `muster node replace %s --yes` on another master",
		was, c.nodeIP, c.state.Names[c.self])}
}

// counted has an agent's K3s start again when the cluster has gone from SQLite to etcd, where revisions are counted
// anew. It may have watched later ones, see afterRecovery.
func (c circumstances) counted() fate {
	if !c.now.Running || c.noted.Epoch == 0 || c.noted.Server || c.noted.Etcd || !c.state.UsesEtcd() {
		return fate{}
	}
	after := c.noted
	after.Etcd = true
	return fate{do: forgets, note: after, why: "the cluster's data are in etcd now"}
}

// start has K3s run. The init master begins anew where an earlier start went down before it was ever Ready.
func (c circumstances) start() fate {
	f := fate{do: begins, note: Note{
		Epoch: c.state.Epoch.N, Tenure: c.state.RoleGenerations[c.self].N, Generation: c.generation,
		Server: c.state.Roles[c.self].IsMaster(), Restored: c.noted.Restored,
	}}
	f.note.Etcd = !f.note.Server && c.state.UsesEtcd()
	if last := c.state.Restore; last != nil && last.Step == roles.RestoreDone {
		f.note.Restored = last.N
	}
	same := c.noted.Data() == f.note.Data()
	if same {
		f.note.Address = c.noted.Address
	}
	switch {
	case c.initialises && same && !c.noted.Address.IsValid() && !c.now.Running && c.late:
		f.do, f.confirm = founds, roles.KeyEpoch
	case c.state.Restore.InProgress() && c.state.Restore.Node == c.self && !c.now.Running:
		f.confirm = roles.KeyRestore // the others may have called it off
	}
	return f
}

// afterRecovery judges data that was written in generation note.Generation. A server's survives only on the node that
// each recovery since kept. What an agent has is of no weight, but it may have watched what the kept server never heard
// of: the revisions that it waits for come a second time, with other content, and it misses them
// (github.com/kubernetes/kubernetes issues 131115 and 96842: until the kubelet is started again).
func afterRecovery(note Note, recoveries []ledger.Recovery, self string) (deed, string) {
	if note.Epoch == 0 {
		return rests, ""
	}
	verdict := rests
	for _, r := range recoveries {
		if !generations.Supersedes(r.Generation, note.Generation) {
			continue
		}
		if !note.Server {
			verdict = forgets
			continue
		}
		if !slices.Contains(r.Kept, self) {
			return wipes, fmt.Sprintf("its data is of ledger generation %s, and the site was recovered as generation %s without it: it wipes before it joins",
				generations.Format(note.Generation), generations.Format(r.Generation))
		}
		verdict = resets
	}
	return verdict, ""
}
