package voter

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/muster-edge/muster/internal/process"
)

// campaignEarly speeds up the first election after startup, which would otherwise wait for the long heartbeat timeout.
// It probes the other voters, and campaigns immediately if a majority is up, none knows a leader, and this voter has
// the longest log (the lowest ID breaks ties). Raft still runs the election, so a wrong guess only wastes one.
func (v *Voter) campaignEarly(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*v.timing.HeartbeatTimeout)
	defer cancel()
	for try := 1; ; try++ {
		if _, known := v.Coordinator(); known {
			return
		}
		if v.shouldCampaign(ctx) {
			v.Campaign()
			return
		}
		if process.Sleep(ctx, min(time.Duration(try)*20*time.Millisecond, 200*time.Millisecond)) != nil {
			return
		}
	}
}

func (v *Voter) shouldCampaign(ctx context.Context) bool {
	// Ignore voters that do not respond in time.
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	servers := v.Servers()
	if !hasVote(servers, v.self) {
		return false
	}
	hellos := make([]hello, len(servers))
	var wg sync.WaitGroup
	for i, s := range servers {
		p, ok := PeerOf(s.ID)
		if !ok || s.ID == v.self {
			continue
		}
		wg.Go(func() {
			if h, err := v.layer.probe(ctx, p); err == nil && h.Server == string(s.ID) {
				hellos[i] = h // stays empty if the peer is down or has other storage
			}
		})
	}
	wg.Wait()
	return isBestCandidate(v.hello(), hellos)
}

// isBestCandidate reports whether this voter should win an election. A voter that did not respond has an empty hello.
func isBestCandidate(local hello, voters []hello) bool {
	up := 1
	for _, h := range voters {
		switch {
		case h.Server == "":
		case h.Leader != "", h.LastIndex > local.LastIndex, h.LastIndex == local.LastIndex && h.Server < local.Server:
			return false
		default:
			up++
		}
	}
	return up > len(voters)/2
}

// campaignOffset is by how much Campaign shortens the heartbeat timeout.
const campaignOffset = time.Millisecond

// Campaign makes Raft check for a leader immediately instead of at the end of its heartbeat timeout. It does so by
// shortening that timeout, which triggers the check as a side effect. If Raft has not heard from a leader, it starts an
// election with a pre-vote.
func (v *Voter) Campaign() {
	c := v.raft.ReloadableConfig()
	c.HeartbeatTimeout = v.timing.HeartbeatTimeout
	if err := v.raft.ReloadConfig(c); err != nil {
		v.log.Warn("failed to trigger an immediate election", "error", err)
	}
}

// admitCandidate makes Raft consider a request for a vote or pre-vote, whether or not it knows the candidate as a voter.
//
// Raft v1.7.3 refuses any other candidate. A voter that has missed a promotion then cannot elect the new voter, nor be
// elected with its shorter log, although the two may be a majority. The algorithm grants votes without consulting the
// configuration (Ongaro, "Consensus: Bridging Theory and Practice", section 4.1).
//
// Raft uses a request's ID only for that check, so any voter's ID will do. It recognises its leader and records its vote
// by the request's Addr. A removed server still cannot disrupt the others, because it loses the pre-vote.
func (t *transport) admitCandidate(rpc raft.RPC) {
	var header *raft.RPCHeader
	switch req := rpc.Command.(type) {
	case *raft.RequestVoteRequest:
		header = &req.RPCHeader
	case *raft.RequestPreVoteRequest:
		header = &req.RPCHeader
	default:
		return
	}
	for _, s := range t.servers() {
		if s.Suffrage == raft.Voter {
			header.ID = []byte(s.ID)
			return
		}
	}
}
