package voter

import (
	"context"
	"sync"
	"time"

	"github.com/muster-edge/muster/internal/process"
)

// campaignEarly elects a first coordinator without waiting for a heartbeat timeout,
// which is long because heartbeats are rare: a voter that has just started asks
// the others. When a majority is up, none of them knows a coordinator, and this
// one has the longest log (ties: the smallest ID), it starts an election at
// once. Whom it may elect is Raft's business, so a wrong guess costs an election
// and no more.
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
	// The guess leaves out voters that do not answer in time.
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
				hellos[i] = h // else it is not there, or not with the storage that votes
			}
		})
	}
	wg.Wait()
	return isBestCandidate(v.hello(), hellos)
}

// isBestCandidate tells whether an election is this voter's to win. Whoever does not answer is an empty hello.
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

// Campaign makes Raft look now, not at the end of its heartbeat timeout, whether it
// hears a coordinator: that is what it does when the timeout is shortened. If it
// heard none it stands for election, with a pre-vote.
func (v *Voter) Campaign() {
	c := v.raft.ReloadableConfig()
	c.HeartbeatTimeout = v.timing.HeartbeatTimeout
	if err := v.raft.ReloadConfig(c); err != nil {
		v.log.Warn("cannot stand for election at once", "error", err)
	}
}
