package commands

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/kubernetes"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/planner"
)

// plan says what a change of members would come to. An error that wraps api.ErrRefused says why it cannot be.
func (o *Commands) plan(asked api.ChangeRequest) (api.Change, error) {
	s, err := o.Now()
	if err != nil {
		return api.Change{}, err
	}
	id, err := o.subject(s, asked)
	if err != nil {
		return api.Change{}, err
	}
	c := api.Change{
		Do: asked.Do, ID: string(id), Hostname: o.name(id), Role: s.State.Roles[id], Tenure: s.State.Tenures[id].N,
		State: api.ChangePlanned,
	}
	in := s.InputSince(o.Since, time.Now())
	if done := o.changeState(s, in, &c, asked.Since); done {
		return c, wipedAfter(o.StateDir, &c)
	}
	if why := planner.Refuses(in, id, asked.Do); why != "" && c.State == api.ChangePlanned {
		return c, fmt.Errorf("%w to %s %s: %s", api.ErrRefused, asked.Do, c.Hostname, why)
	}
	if c.Role.IsMaster() {
		if successor := planner.Successor(in, id); successor != "" {
			c.Successor = o.name(successor)
		}
	}
	c.Effects = effects(c, s.State.Policy.Kubernetes)
	return c, nil
}

// wipedAfter holds that a node which leaves has not done so before its disk has nothing
// of the cluster any more: next, people remove what would finish that.
func wipedAfter(stateDir string, c *api.Change) error {
	if c.Do != roles.RequestLeave {
		return nil
	}
	note, err := kubernetes.ReadNote(filepath.Join(stateDir, kubernetes.NoteFile))
	if err == nil && note.Epoch != 0 {
		c.State, c.Waiting = api.ChangeRunning, "this node wipes what it had of Kubernetes"
	}
	return err
}

// subject is the node that a change is about.
func (o *Commands) subject(s *site.Snapshot, asked api.ChangeRequest) (roles.NodeID, error) {
	switch asked.Do {
	case roles.RequestLeave:
		if asked.Node != "" {
			return "", api.Misused(errors.New(
				"a node leaves by itself: run `muster node leave` on it, or `muster node remove` for one that is gone"))
		}
		return s.Self, nil
	case roles.RequestRemove, roles.RequestReplace:
	default:
		return "", api.Misused(fmt.Errorf("%q is nothing that can be asked for a node: leave, remove or replace",
			asked.Do))
	}
	// It may have been one when it was asked, and have given its own place on.
	if role := s.State.Roles[s.Self]; asked.Since == nil && !role.IsMaster() {
		return "", fmt.Errorf("%w: this node is no master; ask on one of the masters %s",
			api.ErrRefused, kubernetes.MasterNames(s.State, o.name))
	}
	found, err := find(s, asked.Node, o.Name)
	return site.NodeID(found), err
}

// find returns the one node that a person means by a peer ID or a name: one that was
// removed only where no other has the name.
func find(s *site.Snapshot, text string, name func(peer.ID) string) (peer.ID, error) {
	all := append(site.MembersOf(s.View), ledger.Masters(s.View)...)
	for _, e := range s.View.List(roles.PrefixRemoved) { // they know the token too
		if id, err := site.PeerOf(e.Node()); err == nil && !roles.IsRevoked(s.View, e.Node()) {
			all = append(all, id)
		}
	}
	slices.Sort(all)
	var present, removed []peer.ID
	for _, id := range slices.Compact(all) {
		switch {
		case id.String() == text:
			return id, nil
		case text == "" || !strings.EqualFold(name(id), text):
		case roles.IsRemoved(s.View, site.NodeID(id)):
			removed = append(removed, id)
		default:
			present = append(present, id)
		}
	}
	if len(present) == 0 {
		present = removed
	}
	if len(present) == 1 {
		return present[0], nil
	}
	if len(present) > 1 {
		return "", api.Misused(fmt.Errorf("%q names %d nodes: use the peer ID from `muster nodes -o json`", text,
			len(present)))
	}
	for _, o := range site.Outcasts(s.View) {
		if o.ID.String() == text || text != "" && strings.EqualFold(o.Record.Hostname, text) {
			return "", api.Misused(fmt.Errorf(
				"%s was revoked already; `muster token show` prints the token that came of it", text))
		}
	}
	return "", api.Misused(fmt.Errorf("there is no node %q; `muster nodes` shows all", text))
}

// changeState tells how far a change has come; true when there is nothing left to
// do.
func (o *Commands) changeState(s *site.Snapshot, in roles.Input, c *api.Change, since *int) bool {
	id := roles.NodeID(c.ID)
	pending, asked := s.State.Requests[id]
	r := s.State.Replacement
	switch {
	case r != nil && r.Old == id && (r.Gone || c.Do == roles.RequestReplace):
		c.State = api.ChangeRunning
		if r.Successor != "" {
			c.Successor = o.name(r.Successor)
		}
	case asked && (pending == c.Do || pending != roles.RequestReplace):
		c.State = api.ChangeRequested
	case roles.IsRemoved(s.View, id), replaced(*c, since):
		c.State = api.ChangeDone
		return true
	}
	if c.State != api.ChangePlanned {
		for _, w := range planner.Next(in).Waiting {
			if w.ID == id || r != nil && w.ID == r.Successor {
				c.Waiting = o.name(w.ID) + ": " + w.Reason
			}
		}
	}
	return false
}

// replaced tells whether a place was given on, or begun anew by the same node where
// nobody else was there to take it (history S16).
func replaced(c api.Change, since *int) bool {
	return c.Do == roles.RequestReplace && (c.Role == roles.Worker && c.Tenure > 0 || since != nil && c.Tenure > *since)
}

// effects are what a change comes to, in sentences.
func effects(c api.Change, kubernetes bool) []string {
	var all []string
	say := func(format string, args ...any) { all = append(all, fmt.Sprintf(format, args...)) }
	if kubernetes {
		say("its Node is deleted, and its pods are started elsewhere")
	}
	if c.Role.IsMaster() && kubernetes {
		say("its etcd member is removed, by ID")
	}
	switch {
	case c.Role.IsMaster() && c.Successor != "":
		say("%s becomes a master in its place: its Kubernetes data is wiped, but for local volumes", c.Successor)
	case c.Role.IsMaster():
		say("nobody takes its place: the site has one master fewer, and tolerates fewer failures, until a node joins")
	}
	if c.Do == roles.RequestReplace {
		say("it is a worker when it is back, keeps its address, and wipes before it joins")
	} else {
		say("it is no member any more; its address is never given again; `muster reset` on it makes it a new node")
	}
	return all
}

// Change says what a change of members would come to. If it is asked to, it has the planner make the change, or takes
// that back.
func (o *Commands) Change(ctx context.Context, asked api.ChangeRequest) (api.Change, error) {
	if !asked.Yes {
		return o.plan(asked)
	}
	asked.Since = nil
	c, err := o.plan(asked)
	if asked.Cancel {
		return o.cancelChange(ctx, c, err)
	}
	if err != nil || c.State != api.ChangePlanned {
		return c, err
	}
	value, err := roles.EncodeRecord(roles.RequestRecord{Do: asked.Do})
	if err != nil {
		return c, err
	}
	key := roles.RequestKey(roles.NodeID(c.ID))
	// One that is pending asks for less.
	if err := o.propose(ctx, decisions.Txn{}.If(key, o.Ledger.View().IndexOf(key)).Set(key, value)); err != nil {
		return c, fmt.Errorf("ask to %s %s: %w", asked.Do, c.Hostname, err)
	}
	o.Event("request", fmt.Sprintf("asked to %s %s", asked.Do, c.Hostname), "")
	c.State = api.ChangeRequested
	return c, nil
}

// cancelChange takes a request back that has not begun. Why it could not be done is no matter any more.
func (o *Commands) cancelChange(ctx context.Context, c api.Change, planned error) (api.Change, error) {
	if c.ID == "" { // nobody is meant
		return c, planned
	}
	key := roles.RequestKey(roles.NodeID(c.ID))
	asked, there, err := roles.Read[roles.RequestRecord](o.Ledger.View(), key)
	if err != nil {
		return c, err
	}
	// It may be dead since it asked to leave.
	same := asked.Value.Do == c.Do || c.Do == roles.RequestRemove && asked.Value.Do == roles.RequestLeave
	switch {
	case there && !same:
		return c, fmt.Errorf("%w: what is asked for %s is to %s it, not to %s it",
			api.ErrRefused, c.Hostname, asked.Value.Do, c.Do)
	case c.State == api.ChangeRunning || c.State == api.ChangeDone:
		return c, fmt.Errorf("%w: to %s %s has begun already", api.ErrRefused, c.Do, c.Hostname)
	case there:
		if err := o.propose(ctx, decisions.Txn{}.If(key, asked.Index).Delete(key)); err != nil {
			return c, fmt.Errorf("take back what was asked for %s: %w", c.Hostname, err)
		}
		o.Event("request", "nothing is asked for "+c.Hostname+" any more", "")
	}
	c.State, c.Effects = api.ChangeCancelled, nil
	return c, nil
}
