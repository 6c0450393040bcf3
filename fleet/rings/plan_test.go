package rings

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/roles"
)

const (
	wait = 3 * time.Hour
	// A value with this prefix fails a check in the last hour of the wait, and then looks healthy again.
	bad = "bad"
)

// settings are by path. A value is "EDIT" or, if it differs per site, "EDIT/SITE".
type settings = map[string]string

type simSite struct {
	ring                int
	isOffline, isClosed bool // closed: outside its window
	isDeferred          bool
	has                 settings
	commit              int // of has
	record              roles.Fleet
}

// simFleet is a linear Git history, and sites that behave as the real ones do.
type simFleet struct {
	t       *rapid.T
	now     time.Time
	sites   []*simSite
	commits [][]settings // for each commit, each site's merged files
}

func (f *simFleet) head() int { return len(f.commits) - 1 }

// filesAt returns the commit that a site has recorded.
func (f *simFleet) filesAt(s Site) []settings {
	commit, _ := strconv.Atoi(s.Record.Source.Commit)
	return f.commits[commit]
}

func differences(a, b settings) map[string]bool {
	paths := map[string]bool{}
	for _, name := range slices.Concat(slices.Collect(maps.Keys(a)), slices.Collect(maps.Keys(b))) {
		if a[name] != b[name] {
			paths[name] = true
		}
	}
	return paths
}

func (f *simFleet) commit(edit func(site int, files settings)) {
	var next []settings
	for i, files := range f.commits[f.head()] {
		next = append(next, maps.Clone(files))
		edit(i, next[i])
	}
	f.commits = append(f.commits, next)
}

func (s *simSite) runsBadValue() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(s.has)), func(v string) bool { return strings.HasPrefix(v, bad) })
}

func (f *simFleet) passHour() {
	f.now = f.now.Add(time.Hour)
	for _, s := range f.sites {
		trial := &s.record.Trial
		switch {
		case s.isOffline:
		case s.isDeferred:
			s.isDeferred = s.isClosed
		case trial.IsRunning() && trial.Remaining() == time.Hour && s.runsBadValue():
			trial.Observation.Regressions = []string{"application"}
		case trial.IsRunning():
			trial.Observation.Elapsed += time.Hour
		}
	}
}

// simRun is a plan that has not been carried out yet.
type simRun struct {
	checkout int
	in       Input
	steps    []Step
}

func (f *simFleet) plan(checkout int, skew time.Duration) simRun {
	ancestors := map[string]bool{}
	for commit := range checkout + 1 {
		ancestors[strconv.Itoa(commit)] = true
	}
	f.now = f.now.Add(time.Second)
	in := Input{Source: roles.Source{Commit: strconv.Itoa(checkout), At: f.now.Add(skew)}}
	for i, s := range f.sites {
		want := f.commits[checkout][i]
		site := Site{Name: strconv.Itoa(i), Ring: s.ring, Digest: fmt.Sprint(want), Values: want, Wait: wait, IsSelected: true}
		if site.ChangedPaths = (map[string]bool{}); !s.isOffline {
			site.ChangedPaths = differences(s.has, want)
			site.Record = s.record
			site.State = map[bool]State{false: InEffect, true: Deferred}[s.isDeferred]
			site.Differs = s.record.Source.Digest != site.Digest
			site.IsDue = site.Differs
			if _, site.IsNewer = Newer(s.record, ancestors); site.IsNewer {
				site.State, site.IsDue, site.ChangedPaths = Edited, false, nil
			}
		}
		in.Sites = append(in.Sites, site)
	}
	for i, offline := range in.Sites { // Git tells what changes for them
		for _, due := range in.Sites {
			if offline.State == Offline && due.IsDue {
				maps.Copy(offline.ChangedPaths, differences(f.filesAt(due)[i], offline.Values))
			}
		}
	}
	in.Run = NewRun(in.Source.At, in.Sites)
	return simRun{checkout, in, Plan(in)}
}

func (f *simFleet) carryOut(r simRun) {
	for i, step := range r.steps {
		s := f.sites[i]
		if step.Record == nil || s.isOffline {
			continue
		}
		record, err := s.record.Update(*step.Record, "admin")
		if s.record = record; err != nil || !step.Send {
			continue
		}
		require.GreaterOrEqual(f.t, r.checkout, s.commit, "site %d goes back", i)
		f.requireContained(r, i)
		s.has, s.commit, s.isDeferred = f.commits[r.checkout][i], r.checkout, s.isClosed
	}
}

// requireContained fails if a site gets a bad edit that an earlier ring is to have too, or gets a shared one together
// with another site outside the first ring.
func (f *simFleet) requireContained(r simRun, site int) {
	s := f.sites[site]
	for name, value := range f.commits[r.checkout][site] {
		if !strings.HasPrefix(value, bad) || s.has[name] == value {
			continue
		}
		edit, _, isPerSite := strings.Cut(value, "/")
		for i, other := range r.in.Sites {
			otherEdit, _, _ := strings.Cut(other.Values[name], "/")
			// By path, a good value can pass in place of a bad one, unless that is seen to have failed.
			hasGoodValue := func(peer Site) bool { return peer.Ring == other.Ring && strings.HasPrefix(peer.Values[name], "good") }
			hasFailed := other.Record.Trial.HasFailed() && !other.ChangedPaths[name]
			isOutvoted := isPerSite && !hasFailed && slices.ContainsFunc(r.in.Sites, hasGoodValue)
			// If an offline site was to have its value before this one was to get any, the two are separate changes.
			isSeparate := isPerSite && other.State == Offline && f.filesAt(r.in.Sites[site])[i][name] == other.Values[name]
			isExcepted := isOutvoted || isSeparate
			isUnproven := other.Ring < s.ring && otherEdit == edit && !isExcepted
			require.False(f.t, isUnproven, "site %d gets %s, unproven by %d", site, value, i)
			goesTogether := i != site && r.steps[i].Send && other.ChangedPaths[name]
			require.False(f.t, goesTogether && s.ring > 0 && other.Values[name] == value, "%d goes with %d", site, i)
		}
	}
}

// edit commits one value to the base file, a label's overlay or some sites' own overlays.
func (f *simFleet) edit(t *rapid.T) {
	name := rapid.SampledFrom([]string{releasePath, "shared", "own"}).Draw(t, "path")
	kind := rapid.SampledFrom([]string{"good", bad, "removal"}).Draw(t, "kind")
	sites := rapid.OneOf(rapid.Just(-1), rapid.IntRange(1, 1<<len(f.sites))).Draw(t, "sites")
	value := fmt.Sprint(kind, len(f.commits))
	f.commit(func(i int, files settings) {
		switch {
		case sites&(1<<i) == 0:
		case kind == "removal":
			delete(files, name)
		case name == "own":
			files[name] = fmt.Sprint(value, "/", i)
		default:
			files[name] = value
		}
	})
}

func (f *simFleet) runTimer(hours int) {
	for range hours {
		f.carryOut(f.plan(f.head(), 0))
		f.passHour()
	}
}

func TestPlan_ContainsBadChangesAndDeliversGoodOnes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		f := &simFleet{t: t, now: time.Unix(1e9, 0), commits: [][]settings{nil}}
		for ring, size := range rapid.SliceOfN(rapid.IntRange(1, 3), 1, 3).Draw(t, "rings") {
			for range size {
				f.sites = append(f.sites, &simSite{ring: ring})
				f.commits[0] = append(f.commits[0], settings{releasePath: "first"})
			}
		}
		f.runTimer(4)
		var checkouts [2]int
		var unconfirmed [2]simRun
		admin, site := rapid.IntRange(0, 1), rapid.IntRange(0, len(f.sites)-1)
		t.Repeat(map[string]func(*rapid.T){
			"edit": f.edit,
			"revert": func(t *rapid.T) {
				f.commits = append(f.commits, f.commits[rapid.IntRange(0, f.head()).Draw(t, "commit")])
			},
			"pull": func(t *rapid.T) { checkouts[admin.Draw(t, "admin")] = f.head() },
			"preview": func(t *rapid.T) {
				i := admin.Draw(t, "admin")
				unconfirmed[i] = f.plan(checkouts[i], time.Duration(1-2*i)*time.Minute)
			},
			"confirm": func(t *rapid.T) { f.carryOut(unconfirmed[admin.Draw(t, "admin")]) },
			"timer":   func(t *rapid.T) { f.runTimer(rapid.IntRange(1, 5).Draw(t, "hours")) },
			"hour":    func(*rapid.T) { f.passHour() },
			"power": func(t *rapid.T) {
				s := f.sites[site.Draw(t, "site")]
				s.isOffline = !s.isOffline
			},
			"window": func(t *rapid.T) {
				s := f.sites[site.Draw(t, "site")]
				s.isClosed = !s.isClosed
			},
		})

		f.commit(func(i int, files settings) {
			for name, value := range files {
				files[name] = strings.Replace(value, bad, "fixed", 1)
			}
			f.sites[i].isOffline, f.sites[i].isClosed = false, false
		})
		f.runTimer(5 * (len(f.sites) + 1))
		for i, s := range f.sites {
			require.Equal(t, f.commits[f.head()][i], s.has, "site %d: %+v", i, f.plan(f.head(), 0).steps[i].Hold)
			require.Zero(t, s.record.Deadline)
		}
	})
}
