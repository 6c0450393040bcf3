package kubernetes

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/ledger"
)

func TestStartupGate_RequiresCaughtUpLedger(t *testing.T) {
	for name, test := range map[string]struct {
		status ledger.Status
		want   bool
	}{
		"a follower with everything":          {ledger.Status{HasQuorum: true, Upstream: "m"}, true},
		"a voter with everything":             {ledger.Status{HasQuorum: true, Voter: true, Upstream: "m"}, true},
		"a voter that only heard a heartbeat": {ledger.Status{HasQuorum: true, Voter: true}, false},
		"a copy that lacks something": {
			ledger.Status{HasQuorum: true, Voter: true, Upstream: "m", Lag: 1}, false,
		},
		"a server that knows of no coordinator": {ledger.Status{Upstream: "m"}, false},
		"nobody":                                {ledger.Status{}, false},
	} {
		t.Run(name, func(t *testing.T) { require.Equal(t, test.want, isCaughtUp(test.status)) })
	}
}
