package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/apitest"
	"github.com/muster-edge/muster/cli/remote"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// fakeSite takes a minute for each change, and then has the given result.
type fakeSite struct {
	ring string
	// result is the state after a change. Empty means done.
	result api.ConfigurationState
	// effect is what else a change does to the site. It may be nil.
	effect       func(*fakeSite)
	offlineUntil time.Time
	// checks returns the checks that do not pass. It may be nil.
	checks       func() []api.Check
	isInvalid    bool
	isOverridden bool
	losesReply   bool
	users        []api.User

	mu        sync.Mutex
	token     token.Token
	text      string
	revision  roles.Revision
	changedAt time.Time
	changes   int
}

var forever = time.Date(3000, 1, 1, 0, 0, 0, 0, time.UTC)

func (s *fakeSite) isOffline() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Now().Before(s.offlineUntil)
}

func (s *fakeSite) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if s.isOffline() {
		panic(http.ErrAbortHandler)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	mux := http.NewServeMux()
	for _, h := range []api.Handler{
		api.Handle(api.GetConfig, s.configuration), api.Handle(api.ChangeConfig, s.change),
		api.Handle(api.GetConfigText, func(context.Context, api.Empty) (api.ConfigurationText, error) {
			return api.ConfigurationText{Text: s.text}, nil
		}),
		api.Handle(api.GetSummary, s.summary),
		api.Handle(api.GetUsers, func(context.Context, api.Empty) ([]api.User, error) { return s.users, nil }),
		api.Handle(api.GetToken, func(context.Context, api.Empty) (string, error) { return s.token.Encode(), nil }),
		api.Handle(api.RemoveUser, func(_ context.Context, id string) (api.Empty, error) {
			s.users = slices.DeleteFunc(s.users, func(u api.User) bool { return u.ID == id })
			return nil, nil
		}),
	} {
		mux.Handle(h.Route, h.Handler)
	}
	mux.ServeHTTP(w, r)
}

func (s *fakeSite) configuration(context.Context, api.Empty) (api.Configuration, error) {
	c := api.Configuration{State: api.ConfigurationDone, Revision: &s.revision}
	if s.isOverridden {
		c.ReleaseState = rollout.ReleaseOverridden
	}
	if time.Since(s.changedAt) < time.Minute {
		c.State = api.ConfigurationProgressing
	} else if s.changes > 0 && s.result != "" {
		c.State = s.result
	}
	return c, nil
}

func (s *fakeSite) summary(context.Context, api.Empty) (api.Summary, error) {
	summary := api.Summary{Health: apitest.Health(), Nodes: 2, Ready: 2}
	if s.checks != nil {
		summary.Health = apitest.Health(s.checks()...)
	}
	return summary, nil
}

func (s *fakeSite) change(_ context.Context, req api.ConfigurationRequest) (api.ConfigurationPlan, error) {
	switch {
	case s.isInvalid:
		return api.ConfigurationPlan{}, api.UsageError(errors.New("invalid"))
	case req.DryRun && req.Text == s.text:
		return api.ConfigurationPlan{Repeats: true}, nil
	case req.DryRun:
		return api.ConfigurationPlan{Changes: []api.ConfigurationChange{{Key: "upgrade.release"}}}, nil
	case *req.ExpectedID != s.revision.ID():
		return api.ConfigurationPlan{}, api.ErrRefused
	}
	s.text, s.changedAt, s.changes = req.Text, time.Now(), s.changes+1
	s.revision = roles.Revision{Number: s.revision.Number + 1, HealthBefore: req.HealthBefore}
	if req.Now {
		s.result = ""
	}
	if s.effect != nil {
		s.effect(s)
	}
	if s.losesReply {
		panic(http.ErrAbortHandler)
	}
	return api.ConfigurationPlan{ID: s.revision.ID()}, nil
}

// fakeFleet is a [Dialer] whose sites are named by their index.
type fakeFleet struct {
	t      *testing.T
	laptop remote.Config
	base   string
	sites  map[string]*fakeSite
}

func newFakeFleet(t *testing.T, sites ...*fakeSite) *fakeFleet {
	f := &fakeFleet{t: t, laptop: newLaptop(t), sites: map[string]*fakeSite{}}
	key, err := f.laptop.Key()
	require.NoError(t, err)
	f.base = "upgrade.release: shop:v1\np2p.users:\n- {name: anna, role: admin, key: " + key.ID().String() + "}\n"
	inventory := "name,ring\n"
	for i, s := range sites {
		s.token, err = token.Generate(token.Options{})
		require.NoError(t, err)
		name := fmt.Sprint("s", i)
		f.sites[name], s.revision.Number = s, 1
		require.NoError(t, f.laptop.SaveSite(api.Site{
			Version: api.SiteVersion, Name: name, ID: name, Key: string(s.token.SiteKey()),
			Members: []api.SiteMember{{ID: name}},
		}))
		inventory += name + "," + s.ring + "\n"
	}
	writeFiles(t, f.laptop, map[string]string{InventoryFile: inventory})
	return f
}

// pipeListener accepts one connection.
type pipeListener struct {
	net.Listener
	conn net.Conn
}

func (l *pipeListener) Accept() (conn net.Conn, _ error) {
	if conn, l.conn = l.conn, nil; conn == nil {
		return nil, net.ErrClosed
	}
	return conn, nil
}

func (*pipeListener) Close() error { return nil }

func (f *fakeFleet) Dial(name string) (*api.Client, func()) {
	client := api.NewRemoteClient(func(context.Context) (net.Conn, error) {
		if f.sites[name].isOffline() {
			return nil, api.ErrNoAgent
		}
		near, far := net.Pipe()
		server := &http.Server{Handler: f.sites[name], ReadHeaderTimeout: time.Hour}
		_ = server.Serve(&pipeListener{conn: far}) // it fails after the first connection, which stays open
		return near, nil
	}, name)
	return client, client.Close
}

// compare starts a run.
func (f *fakeFleet) compare(p *Plan) *Plan {
	p.Directory, p.Dialer = openTestDirectory(f.t, f.laptop, map[string]string{"base.yaml": f.base}), f
	sites, err := Select(f.laptop, All)
	require.NoError(f.t, err)
	desired, err := p.Directory.Render(f.t.Context(), sites...)
	require.NoError(f.t, err)
	var rows []Row
	for _, site := range sites {
		rows = append(rows, Row{Name: site.Name, Labels: site.Labels, Summary: api.Summary{Site: site.ID}})
	}
	require.NoError(f.t, p.Compare(f.t.Context(), desired, rows))
	return p
}

// apply ends a run, and returns its exit code and the statuses in the order of the rings.
func (f *fakeFleet) apply(ctx context.Context, p *Plan) string {
	opts := ApplyOptions{
		OfflineTimeout: 10 * time.Minute, Timeout: time.Hour, Soak: time.Minute, Progress: func(string, ...any) {},
	}
	require.NoError(f.t, p.Apply(ctx, opts))
	result := fmt.Sprint(p.ExitCode())
	for _, s := range p.Sites {
		result += " " + string(s.Status)
	}
	return result
}

func (f *fakeFleet) run(p Plan) string { return f.apply(f.t.Context(), f.compare(&p)) }

func TestApply_PassesRingOnlyIfOneSiteFinishesAndNoneIsWorse(t *testing.T) {
	// during puts a check into a state for a period, which counts from the start of the change.
	during := func(state api.CheckState, from, to time.Duration) func(*fakeSite) {
		return func(s *fakeSite) {
			began := time.Now()
			s.checks = func() []api.Check {
				if elapsed := time.Since(began); elapsed < from || elapsed > to {
					return nil
				}
				return []api.Check{{Name: api.CheckApplication, State: state}}
			}
		}
	}
	sicken := during(api.CheckFailing, 0, time.Hour)
	badDisk := func() []api.Check { return failing(api.CheckDisks, "a") }
	awayFor := func(d time.Duration) func(*fakeSite) {
		return func(s *fakeSite) { s.offlineUntil = time.Now().Add(d) }
	}
	for name, c := range map[string]struct {
		ring0 []*fakeSite
		// The results of two runs, with a site of ring 1 at the end. An empty second is the same as first.
		first, second string
	}{
		"healthy":           {ring0: []*fakeSite{{}}, first: "0 done done"},
		"one is offline":    {ring0: []*fakeSite{{offlineUntil: forever}, {}}, first: "3 unreached done done"},
		"all are offline":   {ring0: []*fakeSite{{offlineUntil: forever}}, first: "3 unreached differs"},
		"one is deferred":   {ring0: []*fakeSite{{result: api.ConfigurationDeferred}, {}}, first: "3 deferred done done"},
		"all are deferred":  {ring0: []*fakeSite{{result: api.ConfigurationDeferred}}, first: "3 deferred differs"},
		"one rolls back":    {ring0: []*fakeSite{{result: api.ConfigurationHalted}}, first: "1 failed differs"},
		"one becomes worse": {ring0: []*fakeSite{{effect: sicken}, {}}, first: "1 worse done differs"},
		"a check fails after the change has finished": {
			ring0: []*fakeSite{{effect: during(api.CheckFailing, 110*time.Second, time.Hour)}}, first: "1 worse differs",
		},
		"a check recovers": {ring0: []*fakeSite{{effect: during(api.CheckFailing, 0, 2*time.Minute)}}, first: "0 done done"},
		"updating for a while": {
			ring0: []*fakeSite{{effect: during(api.CheckInterrupted, 0, 10*time.Minute)}}, first: "0 done done",
		},
		"keeps updating": {
			ring0: []*fakeSite{{effect: during(api.CheckInterrupted, 0, 24*time.Hour)}}, first: "3 progressing differs",
		},
		"degraded before": {
			ring0: []*fakeSite{{checks: badDisk}},
			first: "0 done done",
		},
		"degraded, and more": {ring0: []*fakeSite{{checks: badDisk, effect: sicken}}, first: "1 worse differs"},
		"reboots":            {ring0: []*fakeSite{{effect: awayFor(9 * time.Minute)}}, first: "0 done done"},
		"reply is lost":      {ring0: []*fakeSite{{losesReply: true}}, first: "0 done done"},
		"never finishes": {
			ring0: []*fakeSite{{result: api.ConfigurationProgressing}, {}},
			first: "3 progressing done differs",
		},
		"release overridden": {ring0: []*fakeSite{{isOverridden: true}}, first: "3 overridden differs"},
		"vanishes": {
			ring0: []*fakeSite{{effect: awayFor(time.Hour)}}, first: "1 failed differs", second: "3 unreached differs",
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				for _, s := range c.ring0 {
					s.ring = "0"
				}
				f := newFakeFleet(t, append(c.ring0, &fakeSite{ring: "1"})...)
				require.Equal(t, c.first, f.run(Plan{}))
				require.Equal(t, cmp.Or(c.second, c.first), f.run(Plan{}))
				for name, s := range f.sites {
					require.LessOrEqual(t, s.changes, 1, name)
				}
			})
		})
	}
}

func TestApply_LeavesSiteThatWentOfflineAfterPreview(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dropped := &fakeSite{ring: "0"}
		f := newFakeFleet(t, dropped, &fakeSite{ring: "0"}, &fakeSite{ring: "1"})
		plan := f.compare(&Plan{})
		synctest.Wait()
		dropped.offlineUntil = forever
		require.Equal(t, "3 unreached done done", f.apply(t.Context(), plan))
		dropped.offlineUntil = time.Time{}
		require.Equal(t, "0 done done done", f.run(Plan{}))
	})
}

func TestApply_DoesNotOverwriteChangeMadeAfterPreview(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &fakeSite{}
		f := newFakeFleet(t, s)
		plan := f.compare(&Plan{})
		synctest.Wait()
		s.revision.Number++
		require.Equal(t, "1 failed", f.apply(t.Context(), plan))
		require.Zero(t, s.changes)
	})
}

func TestApply_RetriesAndOverridesWindowOnlyIfAsked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		canary := &fakeSite{ring: "2", result: api.ConfigurationHalted}
		f := newFakeFleet(t, &fakeSite{ring: "10", result: api.ConfigurationDeferred}, canary)
		require.Equal(t, "1 failed differs", f.run(Plan{}))
		canary.effect = func(s *fakeSite) { s.result = "" }
		require.Equal(t, "1 failed differs", f.run(Plan{Now: true}))
		require.Equal(t, "3 done deferred", f.run(Plan{Retry: true}))
		require.Equal(t, "0 done done", f.run(Plan{Now: true}))
	})
}

func TestApply_StartsNoLaterRingAfterInterruption(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeFleet(t, &fakeSite{ring: "0"}, &fakeSite{ring: "1"})
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		require.Equal(t, "3 progressing differs", f.apply(ctx, f.compare(&Plan{})))
		require.Equal(t, "0 done done", f.run(Plan{}))
		require.Equal(t, 1, f.sites["s0"].changes)
	})
}

func TestCompare_ReportsSiteThatRefusesItsFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeFleet(t, &fakeSite{ring: "0"}, &fakeSite{ring: "1", isInvalid: true})
		require.Equal(t, api.ExitUsage, f.compare(&Plan{}).ExitCode())
	})
}

func TestApply_RemovesLeaverEverywhereWithoutWaitingForRing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		carol := api.User{ID: identitytest.PeerID(t, 1).String(), Name: "carol"}
		guest := api.User{ID: identitytest.PeerID(t, 2).String(), Name: "guest", Expires: forever}
		canary := &fakeSite{ring: "0", users: []api.User{carol}}
		later := &fakeSite{ring: "1", users: []api.User{carol, guest}}
		f := newFakeFleet(t, canary, later)
		without := f.base
		f.base += "- {name: carol, role: admin, key: " + carol.ID + "}\n"
		require.Equal(t, "0 done done", f.run(Plan{}))
		recipients := func() []string {
			record, err := openTestDirectory(t, f.laptop, nil).readToken("s0")
			require.NoError(t, err)
			return record.To
		}
		require.Contains(t, recipients(), carol.ID)

		f.base, canary.offlineUntil = without, forever
		require.Equal(t, "3 unreached differs", f.run(Plan{}))
		require.Equal(t, []api.User{guest}, later.users)
		require.True(t, openTestDirectory(t, f.laptop, nil).IsDenied(carol.ID))
		require.NotContains(t, recipients(), carol.ID)

		canary.offlineUntil = time.Time{}
		require.Equal(t, "0 done done", f.run(Plan{}))
		require.Empty(t, canary.users)
	})
}

func TestCompareRings_OrdersNumbersThenNamesThenNone(t *testing.T) {
	rings := []string{"", "late", "10", "early", "2"}
	slices.SortFunc(rings, compareRings)
	require.Equal(t, []string{"2", "10", "early", "late", ""}, rings)
}
