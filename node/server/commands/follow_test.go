package commands

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

func (fakeLedger) Site() ledger.Site { return ledger.Site{ID: "5a17e"} }

// publishedTag is a tag that points to os:v2.
type publishedTag struct {
	claim map[string]string
	err   error
}

func (p publishedTag) ResolveTag(context.Context, string) (rollout.PublishedTag, error) {
	return rollout.PublishedTag{
		Image: rollout.Image{Digest: "os2", Version: "os2", Source: "os:v2"}, Claims: []map[string]string{p.claim},
	}, p.err
}

var signedForStable = publishedTag{claim: map[string]string{"channel": "stable", "seq": "1"}}

// follow sets upgrade.follow.
func (s *shop) follow(source string) {
	settings := s.Snapshot().Settings
	settings.Follow = source
	record := sitetest.Record(s.t, roles.KeySettings, 0, settings)
	_, err := s.SingleNodeSite.Ledger.Propose(s.t.Context(), decisions.Txn{}.Set(record.Key, record.Value))
	require.NoError(s.t, err)
}

func (s *shop) check(tag publishedTag) (api.Rollout, error) {
	s.Tags = tag
	return s.ChangeRollout(s.t.Context(), api.RolloutRequest{Action: api.RolloutCheckTag})
}

func TestCheckTag_StartsSignedImageOnce(t *testing.T) {
	inNewShop(t, func(s *shop) {
		s.follow("os:stable")
		for range 2 {
			resp, err := s.check(signedForStable)
			require.NoError(s.t, err)
			require.Equal(s.t, "os2", resp.Target.Digest)
		}
		require.Len(s.t, s.Snapshot().RolloutState.History, 1)
	})
}

func TestCheckTag_SucceedsIfCoordinatorStartsFirst(t *testing.T) {
	inNewShop(t, func(s *shop) {
		s.follow("os:stable")
		s.FetchImage = func(context.Context, string, int64) (rollout.Image, error) {
			image := s.images["os:v2"]
			s.decide(s.Snapshot().Rollout(time.Now()).StartFollowed("oci:os:stable", image.Digest, image)...)
			return image, nil
		}
		resp, err := s.check(signedForStable)
		require.NoError(s.t, err)
		require.Equal(s.t, "os2", resp.Target.Digest)
	})
}

func TestCheckTag_StartsNothingThatTheSignatureDoesNotAllow(t *testing.T) {
	unreachable := errors.New("the registry does not answer")
	later := map[string]string{"channel": "stable", "seq": "1", "start": "2100-01-01T00:00:00Z"}
	for name, c := range map[string]struct {
		tag  publishedTag
		want error
	}{
		"unsigned":        {publishedTag{}, api.ErrRefused},
		"another channel": {publishedTag{claim: map[string]string{"channel": "beta", "seq": "1"}}, api.ErrRefused},
		"held":            {publishedTag{claim: map[string]string{"channel": "stable", "seq": "1", "hold": "bug"}}, api.ErrRefused},
		"later":           {publishedTag{claim: later}, api.ErrRefused},
		"unreachable":     {publishedTag{err: unreachable}, unreachable},
	} {
		t.Run(name, func(t *testing.T) {
			inNewShop(t, func(s *shop) {
				s.follow("os:stable")
				_, err := s.check(c.tag)
				require.ErrorIs(s.t, err, c.want)
				require.Empty(s.t, s.Snapshot().RolloutState.Target.Digest)
			})
		})
	}
}

func TestRolloutStatus_AdvisesOnlyAStartThatTheSiteAccepts(t *testing.T) {
	for _, follow := range []string{"", "os:stable", "site-resource"} {
		inNewShop(t, func(s *shop) {
			s.follow(follow)
			status, err := s.Rollout(s.t.Context(), nil)
			require.NoError(s.t, err)
			var text strings.Builder
			require.NoError(s.t, api.WriteRollout(&text, status))

			_, err = s.ChangeRollout(s.t.Context(), api.RolloutRequest{Action: api.RolloutStart})
			require.Equal(s.t, err == nil, strings.Contains(text.String(), "`muster rollout start IMAGE`"), follow)
			_, err = s.check(signedForStable)
			require.Equal(s.t, err == nil, strings.Contains(text.String(), "`muster rollout start`"), follow)
		})
	}
}
