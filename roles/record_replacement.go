package roles

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
)

const (
	// KeyReplacement is the one change of members that is under way, so that there are never two.
	KeyReplacement = "replacement"
	PrefixRequest  = "request/" // what an operator, or the node itself, asks for a node
)

// RequestKey is where what is asked for a node lies.
func RequestKey(id NodeID) string { return PrefixRequest + string(id) }

// ReplacementStep is how far a replacement has come.
type ReplacementStep string

const (
	StepRemove  ReplacementStep = "remove"  // a master takes the old node's etcd member and its Node away
	StepRemoved ReplacementStep = "removed" // that is done: the place can be given on
	StepJoin    ReplacementStep = "join"    // the successor becomes a master
)

// Replacement is a change of members under way. There is one at a time. Each step is a compare-and-set, and the etcd
// member is named by its ID, so that an executor who comes late removes nobody else (history S14).
type Replacement struct {
	// Old leaves its place. Member is its etcd member's ID in hexadecimal, "" when it is none.
	Old        NodeID `json:"old"`
	EtcdMember string `json:"etcd_member,omitempty"`
	// Survivor goes on alone with etcd's data when it is not "": Old and it were all of etcd (history S16).
	Survivor NodeID `json:"survivor,omitempty"`
	// Successor takes the place, "" when nobody does.
	Successor NodeID          `json:"successor,omitempty"`
	Step      ReplacementStep `json:"step"`
	// Started says that a master takes Old out of the cluster: there is no way back. Until then the replacement may be
	// called off, which deletes the record.
	Started bool `json:"started,omitempty"`
	// RemoveNode: Old is no member afterwards. Else it is a worker.
	RemoveNode bool `json:"remove_node,omitempty"`
	// Request is the request that is answered, "" for a loss.
	Request Request `json:"request,omitempty"`
	Reason  string  `json:"reason"`
}

// Stops reports whether the replacement keeps K3s stopped on a node. r may be nil.
func (r *Replacement) Stops(id NodeID) bool { return r != nil && r.Old == id && r.Step != StepJoin }

const maxReasonLength = 512 // bytes

var etcdMemberIDPattern = regexp.MustCompile(`^[0-9a-f]{1,16}$`)

// checkReplacement allows the steps of a replacement in their order.
func checkReplacement(c change[Replacement]) error {
	next, old := c.new, c.old
	for _, id := range []NodeID{next.Old, next.Successor, next.Survivor} {
		if id == "" && next.Old != "" {
			continue // nobody takes the place, or goes on alone
		}
		if !c.Verifier.IsNodeID(id) {
			return fmt.Errorf("the replacement names %q, which is not a peer ID", string(id))
		}
	}
	switch {
	case next.Old == next.Successor:
		return errors.New("a node does not replace itself")
	case next.Survivor != "" && !next.hasValidSurvivor(c.Before):
		return fmt.Errorf("%q cannot go on alone with the data of etcd: that is for a master that shares them with the member that is lost",
			string(next.Survivor))
	case next.EtcdMember != "" && !etcdMemberIDPattern.MatchString(next.EtcdMember):
		return fmt.Errorf("%q is not the ID of an etcd member: 16 hexadecimal digits at most", next.EtcdMember)
	case len(next.Reason) > maxReasonLength:
		return fmt.Errorf("the reason of the replacement has %d bytes, more than %d", len(next.Reason), maxReasonLength)
	case !next.follows(old, c.created):
		return fmt.Errorf("step %q of the replacement of %s does not follow step %q of %s",
			next.Step, next.Old, old.Step, old.Old)
	}
	return nil
}

// hasValidSurvivor reports whether the survivor is another master, and the lost etcd member is named.
func (r Replacement) hasValidSurvivor(v View) bool {
	return r.Survivor != r.Old && r.EtcdMember != "" && slices.Contains(Masters(v), r.Survivor)
}

// follows reports whether r is a valid transition from old, or a valid first record if created is set.
func (r Replacement) follows(old Replacement, created bool) bool {
	steps := []ReplacementStep{StepRemove, StepRemoved, StepJoin}
	switch {
	case !slices.Contains(steps, r.Step):
		return false
	case created, old.Step == StepJoin && r.Old == old.Successor:
		return true // where there is no cluster to be taken out of, several steps are one decision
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

// Request is what somebody asks for a node.
type Request string

const (
	// RequestLeave is a node's own wish, RequestRemove an operator's for a node that does not come back, and
	// RequestReplace an operator's for a master: give its place to a worker now.
	RequestLeave   Request = "leave"
	RequestRemove  Request = "remove"
	RequestReplace Request = "replace"
)

// RequestRecord is a Request on its way to the planner.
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
		return fmt.Errorf("%q is nothing that can be asked for a node", do)
	case do == RequestLeave && !own:
		return fmt.Errorf("only %s itself may ask to leave", c.node)
	case !c.isFromCoordinator() && !own && !c.isFromMaster():
		return errors.New("only a master may ask for the removal of another node")
	case own && do != RequestLeave && !c.isFromMaster():
		return errors.New("only a master may ask for a removal")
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
