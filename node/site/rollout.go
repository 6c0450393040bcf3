package site

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// SeenFor is for how long a node must be seen before its word counts that it is well. After its restart, facts from
// before may still circulate.
const SeenFor = 5 * time.Second

// Rollout is the site as the planner of rollouts sees it.
func (s *Snapshot) Rollout(now time.Time) rollout.Site {
	p := rollout.Site{State: s.Target, Now: now, Busy: s.busy(), Configuration: s.Configuration.Wanted().ID()}
	if !s.Office.IsZero() {
		p.Coordinator = string(s.Self)
	}
	voters, watched := s.State.Voters(), Watched(s.State)
	p.Machines = make([]*rollout.Machine, 0, len(watched))
	for i, id := range watched { // the members come first
		n, removed := s.nodes[id], i < len(s.State.Members) && s.State.Members[i].Removed
		if removed || n == nil {
			continue
		}
		f, seenFor := &n.facts, now.Sub(n.since)
		m := s.machine(id, f)
		m.Master = m.Master || slices.Contains(voters, id)
		m.Untrusted = i < len(s.State.Members) && !s.State.Trusts(s.State.Members[i])
		m.Alive = n.health.Alive && !n.health.Conflict
		m.Serves = f.Kubernetes.Serving && seenFor >= SeenFor
		// A machine that does not start from a slot has no image to judge.
		if m.Alive && seenFor >= SeenFor && f.Ready && (f.Verdict == api.VerdictGood || f.Verdict == "" && f.Slot == "") {
			m.Well = time.Second
			if lease := s.Target.Leases[m.ID]; lease.Begun && f.Rollout.Soaked == lease.Fence {
				m.Well = max(m.Well, s.Target.Target.Soak)
			}
		}
		if m.Alive && m.Problem == "" && m.Ill == "" && seenFor < SeenFor {
			m.Ill = "it has just come into sight"
		}
		p.Machines = append(p.Machines, m)
	}
	slices.SortFunc(p.Machines, func(a, b *rollout.Machine) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	})
	return p
}

// NextImage is what a master fetches for the site's next rollout, and which master. The zero value is none. An image that
// was a target is none: its command may still watch the rollout while the site has gone on to another one.
func (s *Snapshot) NextImage() (next NextImage, by roles.NodeID) {
	for _, id := range s.State.Holders() {
		f, alive := s.Live(id)
		if digest := f.Rollout.Next.Digest; alive && digest != "" && s.Target.Source(digest) == "" {
			return f.Rollout.Next, id
		}
	}
	return NextImage{}, ""
}

// Offer is an image on a stick in a live machine.
type Offer struct {
	OfferedImage
	On roles.NodeID
}

var (
	ofSite    = regexp.MustCompile("^site:sha256:[0-9a-f]{64}$")
	noVersion = regexp.MustCompile("[^0-9A-Za-z.+-]+")
)

// Offers are the images on sticks that the site was never told to run. An admin pastes their sources into a shell on a
// master. So a member that lies can name no other source there, and no command as the version.
//
// Source is empty unless the offer is this node's or a master's: a worker could name an image of its own.
func (s *Snapshot) Offers() (all []Offer) {
	for _, m := range s.State.Live() {
		f, alive := s.Live(m.ID)
		offer := f.Rollout.Offers
		if alive && ofSite.MatchString(offer.Source) && s.Target.Source(offer.Digest) == "" {
			offer.Version = noVersion.ReplaceAllString(offer.Version, "_")
			if trusted := m.ID == s.Self || s.State.Roles[m.ID].IsMaster(); !trusted {
				offer.Source = ""
			}
			all = append(all, Offer{offer, m.ID})
		}
	}
	return all
}

// Decide changes what the site is to run, or who restarts for it, if nobody else has since. Nobody gets a turn or begins it
// if meanwhile a master is replaced, or the cluster goes back to a snapshot.
func (s *Snapshot) Decide(ctx context.Context, l Proposer, made ...rollout.Decision) (committed bool, err error) {
	record, _, err := roles.Read[rollout.State](s.View, roles.KeyRollout)
	if err != nil {
		return false, err
	}
	record.Value = rollout.Apply(record.Value, made...)
	var same decisions.Txn
	if slices.ContainsFunc(made, takesAway) {
		same = Same(s.View, roles.KeyReplacement, roles.KeyRestore)
	}
	return Commit(ctx, l, roles.KeyRollout, record, same)
}

// takesAway tells whether a decision lets a machine, or its K3s, go away from the site.
func takesAway(d rollout.Decision) bool {
	switch d.(type) {
	case rollout.Grant, rollout.Begin:
		return true
	}
	return false
}

// machine is what a member says of itself. It names its labels itself, too.
func (s *Snapshot) machine(id roles.NodeID, f *Facts) *rollout.Machine {
	m := &rollout.Machine{
		ID: string(id), Name: cmp.Or(s.State.Names[id], f.Hostname, string(id)), Master: s.State.Roles[id].IsMaster(),
		Model: f.Rollout.Model, Platform: f.Rollout.Platform, Back: f.Back, Staged: f.Rollout.Staged, Wish: f.Wish,
		Refused: f.Rollout.Refused, FellBack: f.Rollout.FellBack, Configuration: f.Configuration.ID,
		Problem: f.Rollout.Problem, Ill: cmp.Or(f.Rollout.Problem, f.Reason),
		Runs: rollout.Image{Digest: f.Image, Version: f.ImageVersion, Minor: f.Rollout.K3sMinor},
	}
	if m.Wish.Kind == rollout.ForK3s && !m.Master {
		m.Wish = rollout.Wish{} // a worker restarts K3s without a lease, and this kind goes before all others
	}
	_, m.Leaves = s.State.Requests[id]
	if r := s.State.Replacement; r != nil {
		m.Leaves = m.Leaves || r.Old == id
		m.Joins = r.Step == roles.StepJoin && r.Successor == id
	}
	// Where nobody knows which K3s is in the other slot, it may not read what the present one has written.
	if f.Passive.Good && (f.Passive.K3sMinor > 0 || !s.State.Policy.Kubernetes) {
		m.Before = rollout.Image{Digest: f.Passive.Image, Version: f.Passive.Version, Minor: f.Passive.K3sMinor}
	}
	if m.Problem == "" && f.Verdict == api.VerdictUndecided {
		m.Problem = "its image has to prove good first"
	}
	if target := s.Target.Target; len(target.Only)+len(target.First) > 0 {
		role := "worker"
		if m.Master {
			role = "master"
		}
		m.Labels = map[string]string{"name": m.Name, "role": role, "model": m.Model}
	}
	return m
}

// busy says why nobody may begin to restart, "" if nothing speaks against it.
func (s *Snapshot) busy() string {
	switch r := s.State.Replacement; {
	case s.State.Restore.UnderWay():
		return "the cluster goes back to a snapshot, and nobody restarts before that is done"
	case s.State.ReplacesMaster():
		return fmt.Sprintf("%s leaves its place (%s), and nobody restarts before that is done",
			cmp.Or(s.State.Names[r.Old], string(r.Old)), r.Reason)
	}
	for _, id := range s.State.Holders() {
		if f, alive := s.Live(id); alive && f.Kubernetes.Alone {
			return fmt.Sprintf("%s alone has what was written to Kubernetes last, and nobody restarts before both masters have it",
				cmp.Or(s.State.Names[id], string(id)))
		}
	}
	return ""
}
