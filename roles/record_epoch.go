package roles

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
)

// KeyEpoch is the key of the Kubernetes cluster's Epoch.
const KeyEpoch = "epoch"

// Epoch is one attempt to initialise a Kubernetes cluster, with its CA hash once it has succeeded. The restore of another
// cluster's snapshot also begins one.
type Epoch struct {
	N    int    `json:"n"` // counts from 1
	Init NodeID `json:"init"`
	// CAHash is committed by Init, with compare-and-set against this epoch. While it is empty, only Init may start.
	CAHash string `json:"ca_hash,omitempty"`
	// Formed is set once all masters were Ready together. Only a ledger recovery, which leaves one master, clears it.
	Formed bool `json:"formed,omitempty"`
	// Restore is the Restore.N that began the epoch with another cluster's snapshot, or 0.
	Restore int64 `json:"restore,omitempty"`
}

// After returns the epoch that follows e once r, the restore of another cluster, is serving. The masters keep their
// roles, so Init stays.
func (e Epoch) After(r Restore) Epoch {
	e.N++
	e.CAHash = r.CAHash
	e.Restore = r.N
	return e
}

// IsRestored reports whether the epoch began with another cluster's snapshot. e may be nil.
func (e *Epoch) IsRestored() bool { return e != nil && e.Restore != 0 }

var caHashPattern = regexp.MustCompile(`^[0-9a-f]{64}$`)

// checkEpoch allows only valid epoch transitions.
func checkEpoch(c change[Epoch]) error {
	next, old := c.new, c.old
	if !c.Verifier.IsNodeID(next.Init) {
		return fmt.Errorf("the epoch's init node %q is not a peer ID", string(next.Init))
	}
	switch {
	case next.Restore != old.Restore: // checkRestore authorises the author
		r, _, err := Read[Restore](c.After, KeyRestore)
		beginsServing := err == nil && c.writesKey(KeyRestore) && r.Value.Step == RestoreServing
		if !beginsServing || r.Value.CAHash == "" || next != old.After(r.Value) {
			return errors.New("a restored epoch can begin only when the restore of another cluster starts serving")
		}
		return nil
	case next.N == old.N+1:
		switch {
		case !c.isFromCoordinator():
			return errors.New("only the coordinator may begin a cluster epoch")
		case old.Formed:
			return fmt.Errorf("the Kubernetes cluster (epoch %d) is already initialised and cannot be replaced "+
				"automatically", old.N)
		case next.CAHash != "" || next.Formed:
			return errors.New("a new cluster epoch must not have a CA hash")
		case !slices.Contains(Masters(c.After), next.Init):
			return fmt.Errorf("the epoch's init node %s is not a master", next.Init)
		}
		return nil
	case c.created || next.N != old.N || next.Init != old.Init:
		return fmt.Errorf("epoch %d of %s is out of sequence: the current one is %d of %s",
			next.N, next.Init, old.N, old.Init)
	case old.CAHash == "" && next.CAHash != "":
		switch {
		case c.Author != next.Init:
			return fmt.Errorf("only the init node %s may commit the CA hash of its epoch", next.Init)
		case next.Formed:
			return errors.New("the cluster cannot be marked as formed before its CA hash is committed")
		case !caHashPattern.MatchString(next.CAHash):
			return errors.New("the CA hash is not 64 hexadecimal digits")
		}
		return nil
	case next.CAHash != old.CAHash:
		return fmt.Errorf("the CA hash of epoch %d is already committed", old.N)
	case next.Formed != old.Formed:
		if !c.isFromCoordinator() || old.Formed || old.CAHash == "" {
			return errors.New("only the coordinator may mark the cluster as formed, and only once, after its CA hash " +
				"is committed")
		}
	}
	return nil
}

func loadEpoch(s *State, _ Entry, r *Epoch) { s.Epoch = r }

// StartEpoch lets Init initialise a Kubernetes cluster. Supersedes is the abandoned epoch, or 0 for the first.
// Requires: the current epoch is Supersedes and has no CA hash, and N follows it.
type StartEpoch struct {
	N          int
	Init       NodeID
	Supersedes int
}

func (d StartEpoch) Describe(State) (NodeID, string) {
	if d.Supersedes > 0 {
		return d.Init, fmt.Sprintf("initialises a new cluster (epoch %d) to replace the previous one (epoch %d)", d.N, d.Supersedes)
	}
	return d.Init, fmt.Sprintf("initialises cluster epoch %d", d.N)
}

func (d StartEpoch) writes(s State) []recordWrite {
	current := 0
	if s.Epoch != nil {
		current = s.Epoch.N
	}
	if s.CAHash() != "" || current != d.Supersedes || d.N != current+1 {
		return nil
	}
	return []recordWrite{{KeyEpoch, nil}, {KeyEpoch, &Epoch{N: d.N, Init: d.Init}}}
}

// MarkFormed records that all masters of epoch N were Ready together.
// Requires: the current epoch is N and has a CA hash.
type MarkFormed struct{ N int }

func (d MarkFormed) Describe(State) (NodeID, string) {
	return "", fmt.Sprintf("control plane of epoch %d formed", d.N)
}

func (d MarkFormed) writes(s State) []recordWrite {
	if s.CAHash() == "" || s.Epoch.N != d.N {
		return nil
	}
	epoch := *s.Epoch
	epoch.Formed = true
	return []recordWrite{{KeyEpoch, &epoch}}
}
