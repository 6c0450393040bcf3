package imageshare

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

func TestSwarm_FollowsTheFetcherFromApplicationToOSImage(t *testing.T) {
	bundle := rollout.Image{
		Digest: "bundle", Platforms: map[string]string{"": "os2"}, Application: rollout.Application{Digest: "app", Bundle: "bundle"},
	}
	stored := site.ApplicationFacts{Stored: []string{"app"}}
	for want, own := range map[string]site.Facts{
		"app": {Image: "os1"},
		"os2": {Image: "os1", Application: stored},
		"":    {Image: "os2", Application: stored},
	} {
		s := twoNodeSite(t, bundle, own, "os1")
		require.Equal(t, Swarm{Self: s.Self, Image: want}, swarmOf(s, netip.Addr.IsPrivate), "the other node is offline")
	}
}
