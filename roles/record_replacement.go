package roles

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
)

const (
	// KeyReplacement is the key of the Replacement in progress. A single key ensures that there are never two.
	KeyReplacement = "replacement"
	PrefixRequest  = "request/" // pending requests to remove or replace a node
)

// RequestKey returns the key of a node's RequestRecord.
func RequestKey(id NodeID) string { return PrefixRequest + string(id) }

// ReplacementStep is the phase of a replacement.
type ReplacementStep string

const (
	StepRemove  ReplacementStep = "remove"  // a master deletes the old node's etcd member and Node object
	StepRemoved ReplacementStep = "removed" // the role can be transferred
	StepJoin    ReplacementStep = "join"    // the successor becomes a master
)

// Replacement is a membership change in progress. Only one runs at a time. Each step is a compare-and-set, and the etcd
// member is identified by ID, so that a delayed executor cannot remove the wrong member.
type Replacement struct {
	// Old is the departing node. EtcdMember is its etcd member ID in hexadecimal, or "" if it has none.
	Old        NodeID `json:"old"`
	EtcdMember string `json:"etcd_member,omitempty"`
	// Survivor, if set, continues as a single-member etcd cluster, because it and Old were the only voters.
	Survivor NodeID `json:"survivor,omitempty"`
	// Successor is the worker to promote, or "".
	Successor NodeID          `json:"successor,omitempty"`
	Step      ReplacementStep `json:"step"`
	// Started means that a master has begun to remove Old from the cluster, which is irreversible. Until then the
	// replacement can be cancelled, which deletes the record.
	Started bool `json:"started,omitempty"`
	// RemoveNode removes Old from the site. Otherwise it becomes a worker.
	RemoveNode bool `json:"remove_node,omitempty"`
	// Planned marks a [Reassignment]. Old has drained under a lease, and leaves a vacancy if the site needs a successor.
	Planned bool `json:"planned,omitempty"`
	// Request is the request that caused the replacement, or "" for a lost master.
	Request Request `json:"request,omitempty"`
	Reason  string  `json:"reason"`
}

// Stops reports whether the replacement keeps K3s stopped on a node. r may be nil.
func (r *Replacement) Stops(id NodeID) bool { return r != nil && r.Old == id && r.Step != StepJoin }

const maxReasonLength = 512 // bytes

var etcdMemberIDPattern = regexp.MustCompile(`^[0-9a-f]{1,16}$`)

// checkReplacement allows only valid replacement transitions.
func checkReplacement(c change[Replacement]) error {
	next, old := c.new, c.old
	for _, id := range []NodeID{next.Old, next.Successor, next.Survivor} {
		if id == "" && next.Old != "" {
			continue // the successor and the survivor are optional
		}
		if !c.Verifier.IsNodeID(id) {
			return fmt.Errorf("the replacement names %q, which is not a peer ID", string(id))
		}
	}
	switch {
	case next.Old == next.Successor:
		return errors.New("a node cannot replace itself")
	case next.Survivor != "" && !next.hasValidSurvivor(old, c.Before):
		return fmt.Errorf("%q cannot be the surviving etcd member; the survivor must be a master that shares etcd "+
			"with the lost member",
			string(next.Survivor))
	case next.EtcdMember != "" && !etcdMemberIDPattern.MatchString(next.EtcdMember):
		return fmt.Errorf("%q is not an etcd member ID: want at most 16 hexadecimal digits", next.EtcdMember)
	case len(next.Reason) > maxReasonLength:
		return fmt.Errorf("the replacement's reason has %d bytes; the limit is %d", len(next.Reason), maxReasonLength)
	case !next.follows(old, c.created):
		return fmt.Errorf("step %q of the replacement of %s is out of sequence: the current step is %q of %s",
			next.Step, next.Old, old.Step, old.Old)
	}
	return nil
}

// hasValidSurvivor reports whether the survivor is another master, and the lost etcd member is named. The survivor must
// be a master only when it is chosen, so that a replacement can finish even if it is removed later.
func (r Replacement) hasValidSurvivor(old Replacement, v View) bool {
	alreadyChosen := r.Old == old.Old && r.Survivor == old.Survivor
	wasMaster := alreadyChosen || slices.Contains(Masters(v), r.Survivor)
	return r.Survivor != r.Old && r.EtcdMember != "" && wasMaster
}

// follows reports whether r is a valid transition from old, or a valid first record if created is set.
func (r Replacement) follows(old Replacement, created bool) bool {
	steps := []ReplacementStep{StepRemove, StepRemoved, StepJoin}
	switch {
	case !slices.Contains(steps, r.Step):
		return false
	case created, old.Step == StepJoin && r.Old == old.Successor:
		return true // without a cluster, one transaction covers several steps
	case r.Old != old.Old, r.RemoveNode != old.RemoveNode, old.Survivor != "" && r.Survivor != old.Survivor:
		return false
	}
	removing := r.Step == StepRemove && old.Step == StepRemove
	if r.EtcdMember != old.EtcdMember || r.Survivor != old.Survivor {
		return removing && r.EtcdMember != ""
	}
	starts := removing && r.Started && !old.Started
	return starts || slices.Index(steps, r.Step) > slices.Index(steps, old.Step)
}

func loadReplacement(s *State, _ Entry, r *Replacement) { s.Replacement = r }

// Request is a requested membership change for a node.
type Request string

const (
	// RequestLeave comes from the node itself. A user issues RequestRemove for a node that will not return, and
	// RequestReplace to replace a master with a worker immediately.
	RequestLeave   Request = "leave"
	RequestRemove  Request = "remove"
	RequestReplace Request = "replace"
)

// RequestRecord is a pending Request.
type RequestRecord struct {
	Action Request `json:"action"`
}

func checkRequest(c change[RequestRecord]) error {
	if err := c.checkNodeID(); err != nil {
		return err
	}
	own, do := c.Author == c.node, c.new.Action
	switch {
	case !IsMember(c.Before, c.node):
		return fmt.Errorf("%s is not a member of the site", c.node)
	case do != RequestLeave && do != RequestRemove && do != RequestReplace:
		return fmt.Errorf("invalid node request %q", do)
	case do == RequestLeave && !own:
		return fmt.Errorf("only %s itself may request to leave", c.node)
	case !c.isFromCoordinator() && !own && !c.isFromMaster():
		return errors.New("only a master may request the removal of another node")
	case own && do != RequestLeave && !c.isFromMaster():
		return errors.New("only a master may request a removal")
	}
	return nil
}

func loadRequest(s *State, e Entry, r *RequestRecord) {
	if r == nil {
		delete(s.Requests, e.Node())
		return
	}
	s.Requests[e.Node()] = r.Action
}
