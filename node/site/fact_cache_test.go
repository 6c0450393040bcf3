package site

import (
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles/rollout"
)

func TestFactCache_RevisionIgnoresOnlyStagingProgress(t *testing.T) {
	self, other := newTestNode(t, "a"), newTestNode(t, "b")
	cache := NewFactCache(self.id.ID(), self.facts, slog.New(slog.DiscardHandler))
	receive := func(f Facts) {
		_, err := self.facts.Merge(other.signFacts(t, f))
		require.NoError(t, err)
	}
	staging := RolloutFacts{Cached: "sha256:1", Partial: true, Next: NextImage{Digest: "sha256:2"}}
	staging.Staged = "sha256:1"
	diskFull := rollout.UpgradeStatus{Problem: condition.Condition{Code: condition.DiskFull}}
	for _, step := range []struct {
		what  string
		do    func()
		grows bool
	}{
		{"a node is heard", func() { receive(Facts{Hostname: "b"}) }, true},
		{"nothing happens", func() {}, false},
		{"it stages an image", func() { receive(Facts{Hostname: "b", Rollout: staging}) }, false},
		{"it has a problem", func() {
			receive(Facts{Hostname: "b", Rollout: RolloutFacts{UpgradeStatus: diskFull}})
		}, true},
		{"a controller sees a change that is taken back at once", func() {
			receive(Facts{Hostname: "b"})
			cache.Get(other.id.ID())
			receive(Facts{Hostname: "b", Rollout: RolloutFacts{UpgradeStatus: diskFull}})
		}, true},
		{"this node stages an image", func() { require.NoError(t, cache.Publish(Facts{Rollout: staging})) }, false},
		{"this node has a problem", func() { require.NoError(t, cache.Publish(Facts{Condition: condition.DiskFull.New("error", "ENOSPC")})) }, true},
		{"the other node is forgotten", func() { self.facts.Delete(other.id.ID()) }, true},
	} {
		before := cache.Revision()
		step.do()
		require.Equal(t, step.grows, cache.Revision() > before, step.what)
	}
}
