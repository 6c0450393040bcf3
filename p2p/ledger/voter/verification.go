package voter

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// verificationPoll is how often a pending verification checks whether the servers have changed.
const verificationPoll = 100 * time.Millisecond

// verification is a future of VerifyLeader that starts again when the servers change.
//
// Raft's own waits for a quorum of the servers at the time of the request. If those are removed before they respond, it
// completes only when the leader steps down, and a sole voter never does.
type verification struct {
	raft    *client
	servers []raft.Server // from before the request
	future  raft.Future
}

func (c *client) verifyLeader() verification {
	servers := c.servers()
	return verification{raft: c, servers: servers, future: c.VerifyLeader()}
}

// Error implements [raft.Future]. It must be called only once.
func (v verification) Error() error {
	result := make(chan error, 1)
	go func() { result <- v.future.Error() }() // cannot be cancelled, but ends with the leadership
	for {
		select {
		case err := <-result:
			return err
		case <-time.After(verificationPoll):
			if !slices.Equal(v.servers, v.raft.servers()) {
				return v.raft.verifyLeader().Error()
			}
		}
	}
}
