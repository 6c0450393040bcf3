package site

import (
	"fmt"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

// FaultTolerance says which failure the site survives now, for people: Kubernetes goes on, and so do its own decisions. Who votes on
// those only masters know.
func (s *Snapshot) FaultTolerance(status ledger.Status) string {
	masters, online, lagging := s.State.Masters(), 0, roles.NodeID("")
	for _, id := range masters {
		switch f, live := s.LiveFacts(id); {
		case !live || s.State.Policy.Kubernetes && !f.Kubernetes.Serving:
		case IsJoiningEtcd(s.State, s.nodes[id].health) || s.IsLagging(id) || status.Voter && !slices.ContainsFunc(
			status.Voters, func(voter peer.ID) bool { return NodeID(voter) == id },
		):
			lagging = id
		default:
			online++
		}
	}
	tiebreaker := 0
	if t := s.State.Tiebreaker; t != nil && t.Stored && !t.Exposed && (t.EtcdMember != "" || !s.State.UsesEtcd()) &&
		(!status.Voter || slices.Contains(status.Tiebreakers, t.N)) {
		tiebreaker = 1
	}
	spare := online + tiebreaker - ((len(masters)+tiebreaker)/2 + 1)
	switch {
	case len(masters) == 0:
		return ""
	case len(masters) == 1:
		only := fmt.Sprintf("no master: %s is the only one", s.State.DisplayName(masters[0]))
		if f, _ := s.Facts(masters[0]); f.Kubernetes.Backup.Node != "" {
			only += fmt.Sprintf("; %s keeps a copy of its datastore, of %s",
				s.State.DisplayName(f.Kubernetes.Backup.Node), f.Kubernetes.Backup.CreatedAt.Local().Format(time.DateTime))
		}
		return only
	case spare <= 0 && lagging != "":
		return fmt.Sprintf("no master: %s does not have everything yet", s.State.DisplayName(lagging))
	case spare <= 0 && online < len(masters):
		return fmt.Sprintf("no master: %d of %d are there", online, len(masters))
	case spare <= 0:
		return "no master: their third vote does not count yet"
	case tiebreaker > 0 && s.State.Tiebreaker.StoreNode != "":
		for _, id := range masters {
			if id != s.State.Tiebreaker.StoreNode {
				return fmt.Sprintf("%s, and not %s, which keeps the third vote: with `muster witness` on another machine either may fail",
					s.State.DisplayName(id), s.State.DisplayName(s.State.Tiebreaker.StoreNode))
			}
		}
		return ""
	case tiebreaker > 0:
		return "either master, while the witness at " + s.State.Tiebreaker.WitnessAddress() + " answers"
	case spare == 1:
		return fmt.Sprintf("one master of %d", len(masters))
	default:
		return fmt.Sprintf("%d masters of %d", spare, len(masters))
	}
}

// IsLagging tells whether another master writes without this one, which lacks that.
func (s *Snapshot) IsLagging(id roles.NodeID) bool {
	return slices.ContainsFunc(s.State.Masters(), func(other roles.NodeID) bool {
		f, live := s.LiveFacts(other)
		return other != id && live && f.Kubernetes.Degraded
	})
}
