package imageshare

import (
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/facts"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// fakeCache is a cache that holds all or part of one image.
type fakeCache struct {
	digest string
	part   bool
	newest time.Time
}

func (c fakeCache) HasImage(digest string) (some, whole bool) { return digest == c.digest, !c.part }
func (c fakeCache) LastModified() time.Time                   { return c.newest }

// twoNodeSite returns the master's snapshot of a site whose other node is an offline worker.
func twoNodeSite(t *testing.T, target rollout.Image, own site.Facts, otherRuns string) *site.Snapshot {
	t.Helper()
	var (
		ids       []peer.ID
		known     []*facts.Store
		factCache []*site.FactCache
	)
	for i, f := range []site.Facts{own, {Image: otherRuns}} {
		id := identitytest.FromSeed(t, byte(i+1))
		store, err := facts.Open(t.TempDir(), id)
		require.NoError(t, err)
		ownFacts := site.NewFactCache(id.ID(), store, slog.New(slog.DiscardHandler))
		f.Hostname, f.Slot = "box", "active"
		require.NoError(t, ownFacts.Publish(f))
		ids, known, factCache = append(ids, id.ID()), append(known, store), append(factCache, ownFacts)
	}
	fact, _ := known[1].Get(ids[1]) // it was just published
	_, err := known[0].Merge(fact)
	require.NoError(t, err)
	self, other := site.NodeID(ids[0]), site.NodeID(ids[1])
	policy, err := roles.DefaultPolicy().MarshalJSON()
	require.NoError(t, err)
	ledger := sitetest.NewLedger(ids[0], decisions.NewView(9,
		sitetest.Record(t, roles.KeyGenesis, 1, roles.Genesis{
			Version: 1, Site: "5a17e", Founders: []string{string(self)}, Masters: []string{string(self)}, Policy: policy,
			Range: "10.1.0.0/16", Proposer: string(self),
		}),
		sitetest.Record(t, roles.MemberKey(self), 2, roles.Member{ID: self, Hostname: "a"}),
		sitetest.Record(t, roles.MemberKey(other), 3, roles.Member{ID: other, Hostname: "b"}),
		sitetest.Record(t, roles.RoleKey(self), 4, roles.RoleRecord{Role: roles.Master}),
		sitetest.Record(t, roles.RoleKey(other), 5, roles.RoleRecord{Role: roles.Worker}),
		sitetest.Record(t, roles.KeyRollout, 6, rollout.State{Target: target}),
	))
	now, err := site.NewWatcher(ids[0], ledger, factCache[0], nil, true).Snapshot()
	require.NoError(t, err)
	return now
}

func TestImageCache_KeepsBlobsWhileNeeded(t *testing.T) {
	v1, v2 := "sha256:"+hexOf([]byte("v1")), "sha256:"+hexOf([]byte("v2"))
	pulled := rollout.Image{Digest: v2, Source: "oci:box:v2"}
	ofSite := rollout.Image{Digest: v2, Source: "site:" + v2}
	running := func(image string, f site.RolloutFacts) site.Facts { return site.Facts{Image: image, Rollout: f} }
	old, arrived := running(v1, site.RolloutFacts{}), running(v2, site.RolloutFacts{})
	for name, c := range map[string]struct {
		target rollout.Image
		own    site.Facts
		other  string // the image that the other machine runs
		// part: v2 is incomplete; fresh: the last blob arrived within the hour; full: disk space is low.
		part, fresh, full bool
		kept, announced   bool
	}{
		"it still fetches":             {target: pulled, own: old, other: v1, part: true, kept: true, announced: true},
		"it fetches to a full disk":    {target: pulled, own: old, other: v1, full: true, kept: true, announced: true},
		"a machine that is off":        {target: pulled, own: arrived, other: v1, kept: true, announced: true},
		"disk space is needed":         {target: pulled, own: arrived, other: v1, full: true, fresh: true, announced: true},
		"the site has just arrived":    {target: pulled, own: arrived, other: v2, fresh: true, kept: true},
		"the site arrived an hour ago": {target: pulled, own: arrived, other: v2},
		"no rollout yet":               {own: old, other: v1, fresh: true, kept: true},
		"no rollout came of it":        {own: old, other: v1},
		"no registry has it":           {target: ofSite, own: arrived, other: v2, full: true, kept: true, announced: true},
		"image is on a local USB drive": {
			own:   running(v1, site.RolloutFacts{Offered: site.OfferedImage{Digest: v2, Source: "site:" + v2}}),
			other: v1, full: true, kept: true, announced: true,
		},
		"it is the next image": {
			own:   running(v1, site.RolloutFacts{Next: site.NextImage{Digest: v2, Source: "oci:box:v2"}}),
			other: v1, full: true, part: true, kept: true, announced: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			held := fakeCache{digest: v2, part: c.part, newest: time.Now().Add(-cacheRetention)}
			if c.fresh {
				held.newest = time.Now()
			}
			i := &Cache{Dir: t.TempDir(), Store: held}
			if c.full {
				i.MinFree = math.MaxInt64
			}
			blob := filepath.Join(i.Dir, "blobs/sha256", hexOf(nil))
			require.NoError(t, os.MkdirAll(filepath.Dir(blob), 0o700))
			require.NoError(t, os.WriteFile(blob, nil, 0o600))
			now := twoNodeSite(t, c.target, c.own, c.other)
			result, err := i.Reconcile(t.Context(), now)
			require.NoError(t, err)
			_, err = os.Stat(blob)
			require.Equal(t, c.kept, err == nil, "the blob is kept")

			var want site.Facts
			if c.announced {
				want.Rollout.Cached, want.Rollout.Partial = v2, c.part
			}
			require.NotNil(t, result.Facts, "the previous image must not remain")
			require.Equal(t, &want, result.ReportedFacts())
		})
	}
}
