package rollout

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api/condition"
)

const stable = "oci:registry.example/box:stable"

// signed returns an image that is published on the stable channel with the given annotations.
func signed(digest, version string, annotations ...string) PublishedTag {
	claim := map[string]string{"channel": "stable", "seq": "1"}
	for i := 0; i < len(annotations); i += 2 {
		claim[annotations[i]] = annotations[i+1]
	}
	return PublishedTag{Image: Image{Digest: digest, Version: version}, Claims: []map[string]string{claim}}
}

func TestFollowedTag_StartsAtScheduledTime(t *testing.T) {
	s := newSimulation(1, 1, Image{Digest: "sha256:7", Version: "v7"})
	start := s.Now.Add(time.Hour)
	v8 := signed("sha256:8", "v8", "start", start.Format(time.RFC3339), "hours", "48")
	s.commit(ObserveTag{s.EvaluateTag("5a17e", stable, v8)})
	startAt := s.State.Followed.StartAt
	require.False(t, startAt.Before(start))
	require.False(t, startAt.After(start.Add(48*time.Hour)))
	require.False(t, s.IsTagDue())
	s.Now = startAt
	require.True(t, s.IsTagDue())

	s.commit(s.start(stable, v8.Image.Digest, v8.Image))
	require.Equal(t, v8.Image, s.State.Target)
	require.False(t, s.IsTagDue())
	s.commit(ObserveTag{s.EvaluateTag("5a17e", stable, v8)})
	require.False(t, s.IsTagDue())
}

func TestEvaluateTag_ReportsReasonForSkipping(t *testing.T) {
	entry := time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC).Format(time.RFC3339)
	missing := condition.ReleasePolicyMissing.New("channel", "stable")
	invalid := func(err string) condition.Condition { return condition.ReleasePolicyInvalid.New("error", err) }
	for name, c := range map[string]struct {
		found PublishedTag
		want  condition.Condition
	}{
		"nobody signed a policy":      {PublishedTag{Image: Image{Digest: "sha256:8"}, Claims: []map[string]string{{}}}, missing},
		"the image of another tag":    {signed("sha256:8", "v8", "channel", "test"), missing},
		"it is held":                  {signed("sha256:8", "v8", "seq", "6", "hold", "it breaks NUC7"), condition.ReleaseHeld.New("reason", "it breaks NUC7")},
		"its time is over":            {signed("sha256:8", "v8", "seq", "6", "until", entry), condition.ReleasePolicyExpired.New("date", "2026-12-01")},
		"it leaves out a version":     {signed("sha256:8", "v12", "seq", "6", "from", "v10"), condition.ReleaseNeedsNewerImage.New("minimum", "v10", "node", "m1", "current", "v9")},
		"somebody shows an older one": {signed("sha256:6", "v6", "seq", "4"), condition.ReleasePolicyOutdated.New("sequence", 4, "latest", 5)},
		"not a positive integer":      {signed("sha256:8", "v8", "seq", "new"), invalid(`seq="new"`)},
		"not a time":                  {signed("sha256:8", "v8", "seq", "6", "start", "tomorrow"), invalid(`start="tomorrow"`)},
		"too slow":                    {signed("sha256:8", "v8", "seq", "6", "hours", "99999"), invalid(`hours="99999"`)},
		"hours of what":               {signed("sha256:8", "v8", "seq", "6", "hours", "48"), invalid("requires a start")},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSimulation(1, 1, Image{Digest: "sha256:9", Version: "v9"})
			s.State.Followed = TagState{Tag: stable, Sequence: 5}
			s.commit(ObserveTag{s.EvaluateTag("5a17e", stable, c.found)})
			require.Equal(t, c.want.Code, s.State.Followed.Reason.Code)
			for name, value := range c.want.Args {
				require.Contains(t, s.State.Followed.Reason.Args[name], value)
			}
			require.GreaterOrEqual(t, s.State.Followed.Sequence, uint64(5), "an older policy counts no more")
			require.False(t, s.IsTagDue())
		})
	}
}

func TestEvaluateTag_UsesHighestSequence(t *testing.T) {
	s := newSimulation(1, 1, Image{Digest: "sha256:7", Version: "v7"})
	v8 := signed("sha256:8", "v8", "seq", "2", "hold", "wait")
	v8.Claims = append(v8.Claims, signed("", "", "seq", "3").Claims[0], signed("", "", "seq", "1").Claims[0])
	s.commit(ObserveTag{s.EvaluateTag("5a17e", stable, v8)})
	require.Equal(t, TagState{
		Tag: stable, Image: v8.Image, Sequence: 3, StartAt: s.State.Followed.StartAt,
	}, s.State.Followed)
	require.True(t, s.IsTagDue())
}

// A publisher who puts an image on hold in a hurry may mistype an annotation.
func TestEvaluateTag_TreatsUnreadablePolicyAsHold(t *testing.T) {
	for _, typo := range []map[string]string{
		{"channel": "stable", "seq": "2", "hold": "bad", "hours": "48"}, {"channel": "stable", "seq": "two", "hold": "bad"},
	} {
		s := newSimulation(1, 1, Image{Digest: "sha256:7", Version: "v7"})
		v8 := signed("sha256:8", "v8")
		v8.Claims = append(v8.Claims, typo)
		s.commit(ObserveTag{s.EvaluateTag("5a17e", stable, v8)})
		require.Equal(t, condition.ReleasePolicyInvalid, s.State.Followed.Reason.Code)
		require.False(t, s.IsTagDue())
	}
}

func TestEvaluateTag_IgnoresOrderOfSignatures(t *testing.T) {
	release := map[string]string{"channel": "stable", "seq": "2"}
	for _, other := range []map[string]string{
		{"channel": "stable", "seq": "2", "hold": "bad"},
		{"channel": "stable", "seq": "2", "start": "never"},
		{"channel": "stable", "seq": "three", "hold": "bad"},
	} {
		for _, claims := range [][]map[string]string{{release, other}, {other, release}} {
			s := newSimulation(1, 1, Image{Digest: "sha256:7", Version: "v7"})
			found := PublishedTag{Image: Image{Digest: "sha256:8"}, Claims: claims}
			require.Equal(t, "sha256:8", s.EvaluateTag("5a17e", stable, found).HeldDigest, claims)
		}
	}
}

func TestEvaluateTag_ReplayedReleaseDoesNotLiftHoldWithSameSequence(t *testing.T) {
	s := newSimulation(1, 1, Image{Digest: "sha256:7", Version: "v7"})
	release := signed("sha256:8", "v8", "seq", "2")
	for _, found := range []PublishedTag{
		signed("sha256:8", "v8", "seq", "2", "hold", "bad"),
		release,
		{Image: Image{Digest: "sha256:9"}, Unreadable: "takes the place of the held digest"},
		release,
	} {
		s.commit(ObserveTag{s.EvaluateTag("5a17e", stable, found)})
		require.False(t, s.IsTagDue())
		require.NotEmpty(t, s.State.Followed.HeldDigest)
	}
	s.commit(ObserveTag{s.EvaluateTag("5a17e", stable, signed("sha256:8", "v8", "seq", "3"))})
	require.True(t, s.IsTagDue())
}

func TestEvaluateTag_RecordsNoPlatformsOfUnverifiedImage(t *testing.T) {
	s := newSimulation(1, 1, Image{Digest: "sha256:7", Version: "v7"})
	unverified := Image{Digest: "sha256:8", Platforms: map[string]string{"linux/anything": "sha256:9"}}
	state := s.EvaluateTag("5a17e", stable, PublishedTag{Image: unverified, Unreadable: "not JSON"})
	require.Equal(t, Image{Digest: "sha256:8"}, state.Image)
}

func TestFollowedTag_UnreadableSignatureStopsRollout(t *testing.T) {
	s := newSimulation(1, 1, Image{Digest: "sha256:7", Version: "v7"})
	v8 := signed("sha256:8", "v8")
	s.commit(ObserveTag{s.EvaluateTag("5a17e", stable, v8)}, s.start(stable, v8.Image.Digest, v8.Image))
	s.commit(ObserveTag{s.EvaluateTag("5a17e", stable, PublishedTag{Image: v8.Image, Unreadable: "bundle v0.9"})})
	for range 24 * 60 {
		s.tick()
	}
	require.Equal(t, "v7", s.node("w1").Running.Version)
	want := condition.ReleaseSignatureUnreadable.New("error", "bundle v0.9")
	require.Equal(t, want.List(), MachineProgress(s.Input, "w1").Conditions)

	s.commit(ObserveTag{s.EvaluateTag("5a17e", stable, v8)})
	for range 24 * 60 {
		s.tick()
	}
	require.Equal(t, "v8", s.node("w1").Running.Version)
}

func TestFollowedTag_HoldStopsSiteWaitingForWindow(t *testing.T) {
	s := newSimulation(1, 1, Image{Digest: "sha256:7", Version: "v7"})
	s.Window = Window{Start: 20 * time.Hour, Length: 4 * time.Hour, Zone: time.UTC}
	s.State.History = []HistoryEntry{{Origin: "command line"}}
	v8 := signed("sha256:8", "v8")
	s.commit(ObserveTag{s.EvaluateTag("5a17e", stable, v8)}, s.start(stable, v8.Image.Digest, v8.Image))
	for range 60 {
		s.tick()
	}
	s.commit(ObserveTag{s.EvaluateTag("5a17e", stable, signed("sha256:8", "v8", "seq", "2", "hold", "it is bad"))})
	for range 24 * 60 {
		s.tick()
	}
	require.Equal(t, "v7", s.node("w1").Running.Version)
	require.Equal(t, condition.ReleaseHeld.New("reason", "it is bad").List(), MachineProgress(s.Input, "w1").Conditions)

	// The fixed image starts later, and the registry may serve an older tag.
	later := s.Now.Add(1000 * time.Hour).Format(time.RFC3339)
	for _, shown := range []PublishedTag{
		signed("sha256:9", "v9", "seq", "3", "start", later), signed("sha256:9", "v9", "channel", "test"), v8,
		signed("sha256:9", "v9", "seq", "3", "hold", "so is this one"), signed("sha256:9", "v9", "seq", "three"),
		signed("sha256:7", "v7"),
	} {
		s.commit(ObserveTag{s.EvaluateTag("5a17e", stable, shown)})
		for range 24 * 60 {
			s.tick()
		}
		require.Equal(t, "v7", s.node("w1").Running.Version)
		require.Equal(t, condition.ReleaseHeld.New("reason", "it is bad").List(), MachineProgress(s.Input, "w1").Conditions)
	}
	s.commit(ObserveTag{s.EvaluateTag("5a17e", stable, signed("sha256:8", "v8", "seq", "4"))})
	for range 24 * 60 {
		s.tick()
	}
	require.Equal(t, "v8", s.node("w1").Running.Version)
}

func TestFollowedTag_StartsAgainAfterRelease(t *testing.T) {
	s := newSimulation(1, 1, Image{Digest: "sha256:7", Version: "v7"})
	v8 := signed("sha256:8", "v8")
	s.commit(ObserveTag{s.EvaluateTag("5a17e", stable, v8)})
	for range 2 {
		require.True(t, s.IsTagDue())
		s.commit(s.StartFollowed(stable, v8.Image.Digest, v8.Image)...)
		require.False(t, s.IsTagDue())
		require.False(t, s.IsReleaseDue())
		s.ReleaseSerial += 2
	}
}

func TestCompareVersions_UsesNaturalOrder(t *testing.T) {
	order := []string{"", "2026.9.1", "2026.12.0", "2026.12.1", "v1.9", "v1.10", "v1.10.1", "v2", "v007"}
	for i, a := range order {
		for j, b := range order {
			require.Equal(t, i < j, compareVersions(a, b) < 0, "%q and %q", a, b)
		}
	}
	rapid.Check(t, func(t *rapid.T) {
		text := rapid.StringOfN(rapid.RuneFrom([]rune("v.019a")), 0, 6, -1)
		a, b, c := text.Draw(t, "a"), text.Draw(t, "b"), text.Draw(t, "c")
		require.Equal(t, compareVersions(a, b), -compareVersions(b, a))
		if compareVersions(a, b) <= 0 && compareVersions(b, c) <= 0 {
			require.LessOrEqual(t, compareVersions(a, c), 0)
		}
	})
}

// A thousand sites of ten machines follow one tag. The image is faulty on one of ten hardware models. The publisher
// learns of that from the first site that halts, and holds the image two hours later.
func TestReleasePolicy_LimitsExposureToFaultyImage(t *testing.T) {
	const sites, hours, noticed = 1000, 48, 2 * time.Hour
	begin := newSimulation(1, 0, Image{}).Now
	policy := ReleasePolicy{Start: begin, Spread: hours * time.Hour}
	bad := Image{Digest: "sha256:8", Version: "v8"}
	starts := make(map[int]time.Time, sites)
	held := begin.Add(hours * time.Hour)
	type outcome struct{ tried, unhealthy int }
	run := func(i int) (o outcome, halted time.Time) {
		s := newSimulation(3, 7, Image{Digest: "sha256:7", Version: "v7"})
		for n, b := range s.nodes {
			b.Model = fmt.Sprintf("model-%d", (i*7+n*n)%10)
		}
		s.Now, s.bad[bad.Digest] = starts[i], []string{"model-3"}
		s.onCommit = func(d Decision) {
			if begin, is := d.(BeginRestart); is {
				o.tried++
				if s.node(begin.ID).Model == "model-3" {
					o.unhealthy++
				}
			}
		}
		s.commit(s.start(stable, bad.Digest, bad))
		for range 24 * 60 {
			if s.tick(); s.State.IsHalted() {
				return o, s.Now
			}
			if Status(s.Input).Phase == PhaseDone {
				break
			}
		}
		return o, time.Time{}
	}
	order := make([]int, 0, sites)
	for i := range sites {
		starts[i] = policy.StartTime(fmt.Sprintf("site-%d", i), bad.Digest)
		order = append(order, i)
	}
	slices.SortFunc(order, func(a, b int) int { return starts[a].Compare(starts[b]) })
	var all outcome
	begun := 0
	for _, i := range order {
		if !starts[i].Before(held) {
			break // the site checks the tag at its start time, and sees the hold
		}
		begun++
		o, halted := run(i)
		all.tried, all.unhealthy = all.tried+o.tried, all.unhealthy+o.unhealthy
		if !halted.IsZero() && halted.Add(noticed).Before(held) {
			held = halted.Add(noticed)
		}
		require.LessOrEqual(t, o.unhealthy, 1, "one machine of a model tries it before the others of its site")
	}
	t.Logf("%d of %d sites began; %d of %d machines tried the image, %d of them went back from it",
		begun, sites, all.tried, 10*sites, all.unhealthy)
	require.Less(t, begun, sites/10)
	require.Less(t, all.unhealthy, begun+1)
}
