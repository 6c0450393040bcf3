package site

import (
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheRevisionGrowsWithEveryChangeOfFactsButWithStaging(t *testing.T) {
	self, other := newAuthor(t, "a"), newAuthor(t, "b")
	sayings := NewSayings(self.id.ID(), self.facts, slog.New(slog.DiscardHandler))
	hear := func(f Facts) {
		_, err := self.facts.Merge(other.says(t, f))
		require.NoError(t, err)
	}
	staging := RolloutFacts{Holds: "sha256:1", Part: true, Staged: "sha256:1", Next: NextImage{Digest: "sha256:2"}}
	for _, step := range []struct {
		what  string
		do    func()
		grows bool
	}{
		{"a node is heard", func() { hear(Facts{Hostname: "b"}) }, true},
		{"nothing happens", func() {}, false},
		{"it stages an image", func() { hear(Facts{Hostname: "b", Rollout: staging}) }, false},
		{"it has a problem", func() { hear(Facts{Hostname: "b", Rollout: RolloutFacts{Problem: "disk full"}}) }, true},
		{"a controller sees a change that is taken back at once", func() {
			hear(Facts{Hostname: "b"})
			sayings.Of(other.id.ID())
			hear(Facts{Hostname: "b", Rollout: RolloutFacts{Problem: "disk full"}})
		}, true},
		{"this node stages an image", func() { require.NoError(t, sayings.Publish(Facts{Rollout: staging})) }, false},
		{"this node has a problem", func() { require.NoError(t, sayings.Publish(Facts{Reason: "disk full"})) }, true},
		{"the other node is forgotten", func() { self.facts.ClearAddrs(other.id.ID()) }, true},
	} {
		before := sayings.Revision()
		step.do()
		require.Equal(t, step.grows, sayings.Revision() > before, step.what)
	}
}
