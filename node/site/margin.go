package site

import (
	"fmt"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

// MayFail says which failure the site survives now, for people: Kubernetes goes on, and so do its own decisions. Who votes on
// those only masters know.
func (s *Snapshot) MayFail(decides ledger.Status) string {
	masters, there, late := s.State.Holders(), 0, roles.NodeID("")
	for _, id := range masters {
		switch f, live := s.Live(id); {
		case !live || s.State.Policy.Kubernetes && !f.Kubernetes.Serving:
		case Joins(s.State, s.nodes[id].health) || s.LeftBehind(id) || decides.Voter && !slices.ContainsFunc(
			decides.Voters, func(voter peer.ID) bool { return NodeID(voter) == id },
		):
			late = id
		default:
			there++
		}
	}
	third := 0
	if t := s.State.ThirdVote; t != nil && t.Kept && !t.Exposed && (t.Member != "" || !s.State.KeepsEtcd()) &&
		(!decides.Voter || slices.Contains(decides.Tiebreakers, t.N)) {
		third = 1
	}
	spare := there + third - ((len(masters)+third)/2 + 1)
	switch {
	case len(masters) == 0:
		return ""
	case len(masters) == 1:
		only := fmt.Sprintf("no master: %s is the only one", s.State.Shown(masters[0]))
		if f, _ := s.Facts(masters[0]); f.Kubernetes.Copied.On != "" {
			only += fmt.Sprintf("; %s keeps a copy of its datastore, of %s",
				s.State.Shown(f.Kubernetes.Copied.On), f.Kubernetes.Copied.Taken.Local().Format(time.DateTime))
		}
		return only
	case spare <= 0 && late != "":
		return fmt.Sprintf("no master: %s does not have everything yet", s.State.Shown(late))
	case spare <= 0 && there < len(masters):
		return fmt.Sprintf("no master: %d of %d are there", there, len(masters))
	case spare <= 0:
		return "no master: their third vote does not count yet"
	case third > 0 && s.State.ThirdVote.Keeper != "":
		for _, id := range masters {
			if id != s.State.ThirdVote.Keeper {
				return fmt.Sprintf("%s, and not %s, which keeps the third vote: with `muster witness` on another machine either may fail",
					s.State.Shown(id), s.State.Shown(s.State.ThirdVote.Keeper))
			}
		}
		return ""
	case third > 0:
		return "either master, while the witness at " + s.State.ThirdVote.WitnessAt() + " answers"
	case spare == 1:
		return fmt.Sprintf("one master of %d", len(masters))
	default:
		return fmt.Sprintf("%d masters of %d", spare, len(masters))
	}
}

// LeftBehind tells whether another master writes without this one, which lacks that.
func (s *Snapshot) LeftBehind(id roles.NodeID) bool {
	return slices.ContainsFunc(s.State.Holders(), func(other roles.NodeID) bool {
		f, live := s.Live(other)
		return other != id && live && f.Kubernetes.Alone
	})
}
