package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/apitest"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

// fakeSite takes a minute for each change, and observes its trial as a master does.
type fakeSite struct {
	ring string
	// result is the state after a change. Empty means done. Like effect and losesReply, it does not apply to the first.
	result api.ConfigurationState
	// effect is what else a change does to the site. It may be nil.
	effect     func(*fakeSite)
	losesReply bool
	// checks returns the checks that do not pass at a time. It may be nil.
	checks func(time.Time) []api.Check

	mu           sync.Mutex
	offlineUntil time.Time
	isInvalid    bool
	token        token.Token
	text         string
	removed      []string                     // keys
	demoted      map[string]roles.AccessLevel // by key, until the next revision
	current      api.Configuration            // without its state
	changedAt    time.Time
	changes      int // after the first
	observer     health.RingObserver
	observedAt   time.Time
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
	for trial := &s.current.Fleet.Trial; s.observedAt.Before(time.Now()); s.observedAt = s.observedAt.Add(10 * time.Second) {
		isInEffect := s.state(s.observedAt) == api.ConfigurationDone && !s.observedAt.Before(s.offlineUntil)
		if next, isDue := s.observer.Observe(s.observedAt, *trial, s.health(s.observedAt), isInEffect); isDue {
			trial.Observation = next
		}
	}
	api.NewMux([]api.Handler{
		api.Handle(api.GetConfig, s.configuration), api.Handle(api.ChangeConfig, s.change),
		api.Handle(api.GetSummary, s.summary), api.Handle(api.SetFleet, s.setFleet), api.Handle(api.RemoveUser, s.removeUser),
		api.Handle(api.GetConfigText, func(context.Context, api.Empty) (api.ConfigurationText, error) {
			return api.ConfigurationText{Text: s.text}, nil
		}),
		api.Handle(api.AddUser, s.demoteUser),
		api.Handle(api.GetUsers, func(context.Context, api.Empty) (api.Access, error) { return api.Access{Users: s.users()}, nil }),
		api.Handle(api.GetToken, func(context.Context, api.Empty) (string, error) { return s.token.Encode(), nil }),
	}).ServeHTTP(w, r)
}

func (s *fakeSite) state(at time.Time) api.ConfigurationState {
	switch {
	case s.changes == 0:
		return api.ConfigurationDone
	case at.Sub(s.changedAt) < time.Minute:
		return api.ConfigurationProgressing
	}
	return cmp.Or(s.result, api.ConfigurationDone)
}

func (s *fakeSite) health(at time.Time) api.Health {
	if s.checks == nil {
		return apitest.Health()
	}
	return apitest.Health(s.checks(at)...)
}

func (s *fakeSite) users() []api.User {
	root, _ := parseSource("site", []byte(s.text))
	isRemoved := func(u api.User) bool { return slices.Contains(s.removed, u.ID) }
	users := slices.DeleteFunc(parseUsers(root.Get("p2p").Get("users")), isRemoved)
	for i, u := range users {
		users[i].Role = cmp.Or(s.demoted[u.ID], u.Role)
	}
	return users
}

func (s *fakeSite) removeUser(_ context.Context, id string) (api.Empty, error) {
	s.removed = append(s.removed, id)
	return nil, nil
}

func (s *fakeSite) demoteUser(_ context.Context, req api.UserRequest) (api.Empty, error) {
	s.demoted = map[string]roles.AccessLevel{req.ID: req.Role}
	return nil, nil
}

func (s *fakeSite) configuration(context.Context, api.Empty) (api.Configuration, error) {
	c := s.current
	c.State = s.state(time.Now())
	for _, id := range s.removed {
		if strings.Contains(s.text, id) {
			c.Overrides = append(slices.Clip(c.Overrides), roles.Override{Key: roles.OverrideUser, User: roles.NodeID(id), IsRemoval: true})
		}
	}
	return c, nil
}

func (s *fakeSite) summary(context.Context, api.Empty) (api.Summary, error) {
	return api.Summary{Health: s.health(time.Now()), Quorum: true}, nil
}

func (s *fakeSite) setFleet(_ context.Context, next roles.Fleet) (_ api.Empty, err error) {
	s.current.Fleet, err = s.current.Fleet.Update(next, "anna")
	return nil, err
}

func (s *fakeSite) change(ctx context.Context, req api.ConfigurationRequest) (plan api.ConfigurationPlan, _ error) {
	switch {
	case s.isInvalid:
		return plan, api.UsageError(errors.New("invalid"))
	case req.DryRun:
		if req.Fleet != nil { // otherwise the overrides stay
			plan.Overwrites = s.current.Overrides
		}
		plan.Repeats = req.Text == s.text && len(plan.Overwrites) == 0
		return plan, nil
	case *req.ExpectedID != s.current.ID(), len(s.current.Overrides) > 0 && !req.Overwrite:
		return plan, api.ErrRefused
	}
	req.Fleet.Revision = s.current.Revision.Number + 1
	if _, err := s.setFleet(ctx, *req.Fleet); err != nil {
		return plan, err
	}
	s.current.Overrides, s.demoted = nil, nil
	isFirst := s.text == ""
	s.text, s.current.Revision = req.Text, &roles.Revision{Number: req.Fleet.Revision}
	if plan.ID = s.current.ID(); isFirst {
		return plan, nil
	}
	s.changedAt, s.changes = time.Now(), s.changes+1
	if req.Now {
		s.result = ""
	}
	if s.effect != nil {
		s.effect(s)
	}
	if s.losesReply {
		panic(http.ErrAbortHandler)
	}
	return plan, nil
}

// fakeFleet is a [Dialer] whose sites are named s0, s1 and so on.
type fakeFleet struct {
	t      *testing.T
	laptop client.Config
	users  string // the start of base.yaml
	sites  map[string]*fakeSite
	last   *Plan
}

// testFleet runs a test in virtual time, with sites that have run the release v1 for an hour.
func testFleet(t *testing.T, sites []*fakeSite, test func(*testing.T, *fakeFleet)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeFleet{t: t, laptop: newLaptop(t), sites: map[string]*fakeSite{}}
		key, err := f.laptop.Key()
		require.NoError(t, err)
		f.users = "p2p.users:\n- {name: anna, role: admin, key: " + key.ID().String() + "}\n"
		inventory := "name,ring\n"
		for i, s := range sites {
			s.token, err = token.Generate(token.Options{})
			require.NoError(t, err)
			name := fmt.Sprint("s", i)
			f.sites[name], s.current.Revision, s.observedAt = s, &roles.Revision{Number: 1}, time.Now()
			require.NoError(t, f.laptop.SaveSite(api.Site{
				Version: api.SiteVersion, Name: name, ID: name, Key: string(s.token.SiteKey()), Members: []api.SiteMember{{ID: name}},
			}))
			inventory += name + "," + s.ring + "\n"
		}
		f.write(InventoryFile, inventory)
		f.release("v1")
		began := time.Now()
		f.run("0"+strings.Repeat(" done", len(sites)), Plan{})
		require.Less(t, time.Since(began), time.Minute, "a first configuration waits for no ring")
		time.Sleep(time.Hour)
		test(t, f)
	})
}

func inRings(rings ...string) (sites []*fakeSite) {
	for _, ring := range rings {
		sites = append(sites, &fakeSite{ring: ring})
	}
	return sites
}

func (f *fakeFleet) write(name, text string) {
	writeFiles(f.t, f.laptop, map[string]string{name: text})
}

func (f *fakeFleet) release(version string) {
	f.write("base.yaml", f.users+"upgrade.release: shop:"+version+"\n")
}

func (f *fakeFleet) git(args ...string) {
	cmd := exec.Command("git", append([]string{"-c", "user.name=anna", "-c", "user.email=anna@example.org"}, args...)...)
	cmd.Dir, cmd.Env = f.laptop.SitesDir(), append(os.Environ(), "GIT_CONFIG_GLOBAL="+os.DevNull)
	out, err := cmd.CombinedOutput()
	require.NoError(f.t, err, "%s", out)
}

func (f *fakeFleet) commit() {
	f.git("init")
	f.git("add", ".")
	f.git("commit", "-m", "edit")
}

// clone returns the same sites with another checkout.
func (f *fakeFleet) clone(options ...string) *fakeFleet {
	other := *f
	other.laptop.SharedDir = f.t.TempDir()
	f.git(append([]string{"clone", "file://" + f.laptop.SitesDir(), other.laptop.SharedDir}, options...)...)
	return &other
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
func (f *fakeFleet) compare(p Plan) {
	f.last = &p
	p.Directory, p.Dialer = openTestDirectory(f.t, f.laptop, nil), f
	sites := p.Directory.Sites()
	if p.Selected == nil {
		p.Selected = sites
	}
	stored, err := p.Directory.Stored(sites...)
	require.NoError(f.t, err)
	p.Checkout, err = p.Directory.Checkout(f.t.Context())
	require.NoError(f.t, err)
	p.IsBehind, _ = p.Directory.IsBehind(f.t.Context()) // the command only warns
	var rows []Row
	for _, site := range sites {
		rows = append(rows, Row{Name: site.Name, Labels: site.Labels, Summary: api.Summary{Site: site.ID}})
	}
	require.NoError(f.t, p.Compare(f.t.Context(), stored, rows))
	synctest.Wait()
}

// apply ends a run. want is its exit code, and the statuses in the order of the rings.
func (f *fakeFleet) apply(ctx context.Context, want string) {
	f.t.Helper()
	opts := ApplyOptions{OfflineTimeout: 10 * time.Minute, Timeout: 15 * time.Minute, Progress: f.t.Logf}
	opts.IsConfirmed = f.last.NeedsConfirmation()
	require.NoError(f.t, f.last.Apply(ctx, opts))
	synctest.Wait()
	require.NoError(f.t, f.last.WriteStatuses(f.t.Output()))
	got := "0"
	if exit, ok := errors.AsType[*api.ExitError](f.last.Result()); ok {
		got = fmt.Sprint(exit.Code)
	}
	for _, s := range f.last.Sites {
		got += " " + string(s.Status)
	}
	require.Equal(f.t, want, got)
}

func (f *fakeFleet) run(want string, p Plan) {
	f.t.Helper()
	f.compare(p)
	f.apply(f.t.Context(), want)
}

// state returns the state of a healthy site in `muster fleet`.
func (f *fakeFleet) state(site string) State {
	return withStall(Row{State: StateHealthy, Summary: api.Summary{RingDeadline: f.sites[site].current.Fleet.Deadline}}).State
}
