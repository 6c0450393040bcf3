package rollout

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/skew"
)

func TestRolloutState_JSONRoundTrips(t *testing.T) {
	image := Image{Digest: "sha256:22", Version: "v2", K3s: skew.Version{Minor: 34}, Source: "oci:registry.example/box@sha256:22"}
	state := Apply(State{}, Start{
		Target: image,
		Origin: "command line", Revision: "1", At: time.Date(2026, 12, 21, 8, 0, 0, 0, time.UTC),
	}, grantUpgrade("a", image), BeginRestart{"a", 1}, Hold{"b", HoldInfo{Reason: byUser("spare")}},
		Quarantine{QuarantineEntry{"sha256:33", "pi", reported("bad"), "c"}},
		ObserveTag{TagState{Tag: stable, Image: image, Sequence: 3, StartAt: time.Date(2026, 12, 24, 2, 0, 0, 0, time.UTC)}})
	text, err := json.Marshal(state)
	require.NoError(t, err)
	var read State
	require.NoError(t, json.Unmarshal(text, &read))
	require.Equal(t, state, read)
	require.Equal(t, image.Source, read.Source(image.Digest))
}

func TestUnmarshalText_RejectsInvalidWindowOrPercentage(t *testing.T) {
	for _, text := range []string{
		"Sat", "25:00-26:00", "Sam 02:00-05:00", "02:00", "02:00-05:00 Nowhere/City", "02:00-05:00 UTC and more", "Sun,",
	} {
		require.Error(t, new(Window).UnmarshalText([]byte(text)), text)
	}
	for _, text := range []string{"", "0", "-1", "0%", "101%", "half", "%"} {
		require.Error(t, new(IntOrPercent).UnmarshalText([]byte(text)), text)
	}
}

func FuzzWindow(f *testing.F) {
	f.Add("Sat,Sun 22:00-04:00 Europe/Berlin")
	f.Add("00:00-00:00")
	f.Fuzz(func(t *testing.T, text string) {
		var w, again Window
		if w.UnmarshalText([]byte(text)) != nil {
			return
		}
		require.NoError(t, again.UnmarshalText([]byte(w.String())))
		require.Equal(t, w.String(), again.String())
		w.next(time.Date(2026, 3, 29, 2, 30, 0, 0, time.UTC)) // must terminate
	})
}

func FuzzState(f *testing.F) {
	f.Add([]byte(`{"target":{"digest":"d","version":"v","max_unavailable":"1","soak":"1m","window":""},"leases":{"a":{"fence":1,"kind":"upgrade","id":"d"}}}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		var s State
		if json.Unmarshal(text, &s) != nil {
			return
		}
		site := newSimulation(3, 2, Image{Digest: "old", Version: "old", K3s: skew.Version{Minor: 34}}).Input
		site.State = s
		Next(site)
		Status(site)
		site.IsTagDue()
		site.EvaluateTag("5a17e", s.Followed.Tag, PublishedTag{Image: s.Target, Claims: []map[string]string{s.OriginRevisions}})
	})
}

func FuzzMembers(f *testing.F) {
	seed, err := json.Marshal(Members{7: 0, 1 << 31: 300})
	require.NoError(f, err)
	f.Add(seed)
	f.Add([]byte(`"AAAAAA=="`))
	f.Fuzz(func(t *testing.T, text []byte) {
		var first, second Members
		if json.Unmarshal(text, &first) != nil {
			return
		}
		again, err := json.Marshal(first)
		require.NoError(t, err)
		require.NoError(t, json.Unmarshal(again, &second))
		require.Equal(t, first, second)
	})
}
