package tiebreaker

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/muster-edge/muster/k3s/thirdmember"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// advance performs the coordinator's next step. next is the tiebreaker that should follow the recorded one, or the zero
// value. Each step is idempotent, and is recorded before the next begins.
func (c *Controller) advance(ctx context.Context, s *site.Snapshot, next roles.Tiebreaker) error {
	record, _, err := roles.Read[roles.Tiebreaker](s.View, roles.KeyTiebreaker)
	if err != nil {
		return err
	}
	before := record.Value
	vote := &record.Value
	switch {
	case !vote.IsAssigned() && next.IsAssigned():
		*vote = next
	case !vote.IsAssigned():
	case vote.Retiring:
		err = c.retire(ctx, s, vote)
	case next.IsAssigned() || c.isObsolete(s):
		vote.Retiring = true
		if next.Witness == vote.Witness {
			c.replacedAt = time.Now()
		}
	case s.State.HasEtcd() && c.Replica.Status().TiebreakerVotes: // or the ledger could continue on the other side
		err = c.joinEtcd(ctx, s, vote)
	}
	if err != nil || *vote == before {
		return err
	}
	committed, err := site.Commit(ctx, c.Ledger, roles.KeyTiebreaker, record, decisions.Txn{})
	if committed && vote.N != before.N {
		c.Event("tiebreaker", "the two masters have a new tiebreaker", "on the witness at "+vote.WitnessAddress())
	}
	return err
}

// isObsolete reports whether the site has no further use for its tiebreaker.
func (c *Controller) isObsolete(s *site.Snapshot) bool {
	others := slices.DeleteFunc(s.State.Masters(), s.State.Tiebreaker.Serves)
	hasThirdVoter := len(others) > 0 && len(s.Voters) > 2 && areServing(s, others)
	// A master stops before it leaves etcd, and the other would need the witness to remove it.
	blocksShrinking := s.State.Policy.MasterCount() == 1 && (c.witnessErr != nil || c.vote.Load().isLost())
	return s.State.HasFormerTiebreaker() || hasThirdVoter || blocksShrinking
}

// joinEtcd adds the tiebreaker to etcd and promotes it. A new master joins only afterwards.
func (c *Controller) joinEtcd(ctx context.Context, s *site.Snapshot, vote *roles.Tiebreaker) error {
	isWaiting := func(id roles.NodeID) bool { return s.State.RoleGenerations[id].IsPending() }
	switch {
	case vote.Joined, slices.ContainsFunc(vote.Masters[:], s.State.Replacement.Stops):
	case vote.EtcdMember != "":
		id, err := strconv.ParseUint(vote.EtcdMember, 16, 64)
		if err == nil {
			err = c.Cluster.PromoteMember(ctx, id)
		}
		vote.Joined = err == nil
		return err
	case listedMember(s) != "" || areServing(s, slices.DeleteFunc(s.State.Masters(), isWaiting)):
		// It is listed already if the previous coordinator exited right after adding it.
		id, err := c.Cluster.AddMember(ctx, "https://"+thirdmember.Address)
		if err != nil {
			return fmt.Errorf("add the tiebreaker to etcd: %w", err)
		}
		vote.EtcdMember = strconv.FormatUint(id, 16)
	}
	return nil
}

// retire removes the tiebreaker from etcd, and clears its record once nothing counts it. The record must stay until then,
// or a master that restarts could never again ask for a vote that its quorum needs.
func (c *Controller) retire(ctx context.Context, s *site.Snapshot, vote *roles.Tiebreaker) error {
	if member := cmp.Or(vote.EtcdMember, listedMember(s)); member != "" {
		if !hasEtcdQuorumOfMasters(s) {
			return nil
		}
		id, err := strconv.ParseUint(member, 16, 64)
		if err == nil {
			err = c.Cluster.RemoveMember(ctx, id)
		}
		if err != nil {
			return fmt.Errorf("remove the tiebreaker from etcd: %w", err)
		}
		vote.EtcdMember = ""
	}
	vip, _, err := roles.Read[roles.VIP](s.View, roles.KeyVIP)
	if err == nil && !vip.Value.HasWitness(vote.N) && c.Replica.Status().Tiebreaker == 0 {
		*vote = roles.Tiebreaker{N: vote.N}
	}
	return err
}

// etcdMembers returns this node's last list of etcd's members.
func etcdMembers(s *site.Snapshot) []site.EtcdFacts {
	own, _ := s.Facts(s.Self)
	return own.Kubernetes.Etcd
}

func isThirdMember(e site.EtcdFacts) bool {
	host, err := netip.ParseAddr(e.Host)
	return err == nil && host.IsLoopback()
}

// listedMember returns the tiebreaker's ID in etcdMembers, or "".
func listedMember(s *site.Snapshot) string {
	if i := slices.IndexFunc(etcdMembers(s), isThirdMember); i >= 0 {
		return etcdMembers(s)[i].ID
	}
	return ""
}

// hasEtcdQuorumOfMasters reports whether most of etcd's voters other than the tiebreaker respond.
func hasEtcdQuorumOfMasters(s *site.Snapshot) bool {
	voters, reachable := 0, 0
	for _, e := range etcdMembers(s) {
		if e.Learner || isThirdMember(e) {
			continue
		}
		voters++
		if e.Reachable {
			reachable++
		}
	}
	return reachable > voters/2
}

// isUnlisted reports whether this node's etcd has not listed the tiebreaker's member for a minute, as after a manual
// removal.
func (c *Controller) isUnlisted(s *site.Snapshot, etcdMember string) bool {
	switch {
	case etcdMember == "" || len(etcdMembers(s)) == 0 || listedMember(s) == etcdMember:
		c.unlistedSince = time.Time{}
	case c.unlistedSince.IsZero():
		c.unlistedSince = time.Now()
	}
	return !c.unlistedSince.IsZero() && time.Since(c.unlistedSince) >= time.Minute
}

// areServing reports whether these masters are alive and, with etcd, are serving as its voters.
func areServing(s *site.Snapshot, masters []roles.NodeID) bool {
	health, etcd := s.Health(time.Now()), s.State.UsesEtcd()
	return !slices.ContainsFunc(masters, func(id roles.NodeID) bool {
		h := health[id]
		serves := !etcd || (h.EtcdServing && h.IsEtcdVoter())
		return !h.Alive || !serves
	})
}
