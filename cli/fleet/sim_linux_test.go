package fleet

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/apitest"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/node/server/access"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/relay/relaytest"
	"github.com/muster-edge/muster/p2p/roster"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// simFleet is a laptop with site files and a real relay. Its machines have real hosts, and fake API handlers.
type simFleet struct {
	t       testing.TB
	relay   *relaytest.Relay
	laptop  client.Config
	key     *identity.Identity
	factory map[string]token.Token // by site
	base    string
}

func newSimFleet(t testing.TB, sites int) *simFleet {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	t.Setenv(client.SitesEnv, t.TempDir())
	f := &simFleet{t: t, factory: map[string]token.Token{}}
	var err error
	f.laptop, err = client.DefaultConfig()
	require.NoError(t, err)
	f.key, err = f.laptop.Key()
	require.NoError(t, err)
	f.relay = f.addRelay("r1")
	f.base = fmt.Sprintf("#cloud-config\np2p:\n  relays: [%s]\n  users:\n    - {name: anna, role: admin, key: %s}\n",
		f.relay.Spec.String(), f.key.ID())
	f.write("base.yaml", f.base)
	csv := "name,ring\n"
	for i := range sites {
		csv += fmt.Sprintf("%s,%d\n", simName(i), i%2)
	}
	f.write(fleet.InventoryFile, csv)
	f.addSites()
	return f
}

// addSites adds the new rows, and remembers the tokens of the sites that are not accepted.
func (f *simFleet) addSites() {
	f.require(api.ExitOK, "", "fleet", "add")
	dir, err := fleet.OpenDirectory(f.laptop)
	require.NoError(f.t, err)
	for _, site := range dir.Sites() {
		if site.ID == "" {
			f.factory[site.Name], err = dir.OfflineToken(fleet.Desired{Site: site}, false)
			require.NoError(f.t, err)
		}
	}
}

// addRelay creates a relay in the directory, and installs it.
func (f *simFleet) addRelay(name string, flags ...string) *relaytest.Relay {
	r := relaytest.Start(f.t)
	r.Admin = f.key
	f.require(api.ExitOK, "", append([]string{"relay", "add", name, r.Listen}, flags...)...)
	r.Install(f.exportRelay(name))
	return r
}

func (f *simFleet) exportRelay(name string) relay.Installation {
	installation, err := relay.ParseInstallation([]byte(f.require(api.ExitOK, "", "relay", "export", name).Stdout))
	require.NoError(f.t, err)
	return installation
}

func simName(i int) string { return fmt.Sprintf("shop-%04d", i) }

// write replaces a file in the fleet directory.
func (f *simFleet) write(name, text string) {
	path := filepath.Join(f.laptop.SitesDir(), name)
	require.NoError(f.t, os.MkdirAll(filepath.Dir(path), 0o700))
	require.NoError(f.t, os.WriteFile(path, []byte(text), 0o600))
}

func (f *simFleet) read(path ...string) string {
	text, err := os.ReadFile(filepath.Join(path...))
	require.NoError(f.t, err)
	return string(text)
}

// require runs a command, and checks its exit code.
func (f *simFleet) require(code int, stdin string, args ...string) clitest.Result {
	f.t.Helper()
	var stdout, stderr strings.Builder
	got := clitest.RunWithStreams(f.t.Context(), strings.NewReader(stdin), &stdout, &stderr, args...)
	require.Equal(f.t, code, got, "%v\n%s%s", args, &stdout, &stderr)
	return clitest.Result{Code: got, Stdout: stdout.String(), Stderr: stderr.String()}
}

func (f *simFleet) token(site int) token.Token { return f.factory[simName(site)] }

// startAll starts a machine for each of the first n sites, and accepts them.
func (f *simFleet) startAll(n int) (machines []*simMachine) {
	var names []string
	for i := range n {
		machines, names = append(machines, f.start(i, i)), append(names, simName(i))
	}
	f.waitForMachines(n)
	f.accept(api.ExitOK, strings.Join(names, ","))
	return machines
}

func (f *simFleet) accept(code int, selector string) clitest.Result {
	f.t.Helper()
	return f.require(code, "", "fleet", "accept", selector, "--yes")
}

// requireOnlyStatusRequests checks that the machines have received nothing but the requests for their claims.
func (f *simFleet) requireOnlyStatusRequests(machines ...*simMachine) {
	f.t.Helper()
	for _, m := range machines {
		m.with(func() {
			require.Subset(f.t, []string{api.GetSummary.Route, api.GetSite.Route, api.GetNodes.Route}, m.requests)
		})
	}
}

// waitForMachines waits until the relay lists exactly n machines.
func (f *simFleet) waitForMachines(n int) {
	require.Eventually(f.t, func() bool {
		listed, err := relay.Client{Key: f.key}.List(f.t.Context(), f.relay.Spec.String())
		return err == nil && len(listed) == n
	}, 5*time.Minute, 20*time.Millisecond)
}

// simMachine is a master of a site, by default the only one.
type simMachine struct {
	recoveryKey string // an age file
	snapshotKey roles.Sealed

	id       string
	key      *identity.Identity
	listener *relay.Listener
	tag      string
	proof    []byte

	mu         sync.Mutex
	site       string
	name       string       // for the site file
	rotated    *token.Token // replaces the factory's token
	config     string
	uploads    []string
	received   string // the text of each configuration, and the key of each restore
	users      []api.User
	approvals  []api.ApprovalRequest
	revision   uint64
	fleet      roles.Fleet
	rotations  []string
	hostname   string
	generation uint64
	peers      []api.SiteMember // the other members
	// rotationErr replaces the response to a rotation that has taken effect.
	rotationErr error
	// before is called before each request is served, without holding mu. It may be nil.
	before   func(*http.Request)
	requests []string
}

func (*simMachine) LookupUser(roles.NodeID) (roles.User, bool) {
	return roles.User{Name: "anna", Level: roles.LevelAdmin}, true
}

// start starts a machine that has the token of site own, and uses the tag of site claimed.
func (f *simFleet) start(own, claimed int) *simMachine {
	dir, log, secret := f.t.TempDir(), slog.New(slog.DiscardHandler), f.token(own)
	key, _, err := identity.Open(dir, identity.Hardware{ID: "env:test"})
	require.NoError(f.t, err)
	m := &simMachine{id: key.ID().String(), site: rand.Text(), config: f.base, tag: f.token(claimed).SiteKey().Tag()}
	m.proof = roster.Prove(f.token(claimed), key.ID()) // as if the relay did not check it
	m.hostname = "box"
	m.users = []api.User{{ID: f.key.ID().String(), Name: "anna", Role: roles.LevelAdmin}}
	m.key, m.listener = key, relay.NewListener(relay.Client{Key: key}, []witness.Spec{f.relay.Spec}, nil)
	host, err := p2p.NewHost(p2p.HostConfig{
		Identity: key, RelayListener: m.listener,
		MembershipStatus: func(peer.ID) identity.MembershipStatus { return identity.StatusUser },
	})
	require.NoError(f.t, err)
	mux := http.NewServeMux()
	for _, h := range m.handlers(secret) {
		mux.Handle(h.Route, h.Handler)
	}
	routes := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var before func(*http.Request)
		if m.with(func() { before = m.before }); before != nil {
			before(r)
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		m.requests = append(m.requests, r.Method+" "+r.URL.Path)
		mux.ServeHTTP(w, r)
	})
	server := access.Serve(host, &access.Authorizer{Users: m, Routes: routes, Log: access.NewAuditLog(dir, log)}, access.SystemSSH, log)
	f.t.Cleanup(func() { require.NoError(f.t, errors.Join(server.Close(), host.Close())) })
	f.register(m, 0)
	return m
}

func (f *simFleet) register(m *simMachine, counter uint64) {
	m.listener.Register(relay.Registration{Callers: []peer.ID{f.key.ID()}, Tag: m.tag, Proof: m.proof, Counter: counter})
}

// with calls do while no request is being served.
func (m *simMachine) with(do func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	do()
}

func (m *simMachine) handlers(secret token.Token) []api.Handler {
	revision := func() *roles.Revision { return &roles.Revision{Number: m.revision + 1, Digest: "0123456789ab"} }
	return []api.Handler{
		api.Handle(api.GetSummary, func(context.Context, api.Empty) (api.Summary, error) {
			return api.Summary{
				Site: m.site, Proof: cmp.Or(m.rotated, &secret).ProveSite(m.id, m.site),
				IsMaster: m.site != "", Health: apitest.Health(), Quorum: true, Generation: m.generation,
				Nodes: 1, Ready: 1, Versions: map[string]int{"v8": 1}, Config: "4f1c09aa",
			}, nil
		}),
		api.Handle(api.GetSite, func(context.Context, api.Empty) (api.Site, error) {
			members := append([]api.SiteMember{m.member()}, m.peers...)
			key := string(cmp.Or(m.rotated, &secret).SiteKey())
			return api.Site{
				Version: api.SiteVersion, ID: m.site, Name: m.name, Key: key, Members: members, Generation: m.generation,
			}, nil
		}),
		api.Handle(api.GetNodes, func(context.Context, api.Empty) ([]api.Node, error) {
			lan := []netip.Addr{netip.MustParseAddr("192.168.1.7")}
			own := api.Node{ID: m.id, Hostname: "box", LANAddresses: lan, Serial: "SN-" + m.id}
			return []api.Node{own, {ID: "pending", Serial: "SN-pending"}}, nil
		}),
		api.Handle(api.GetConfig, func(context.Context, api.Empty) (api.Configuration, error) {
			return api.Configuration{State: api.ConfigurationDone, Revision: revision(), Fleet: m.fleet}, nil
		}),
		api.Handle(api.GetConfigText, func(context.Context, api.Empty) (api.ConfigurationText, error) {
			return api.ConfigurationText{Text: m.config}, nil
		}),
		api.Handle(api.ChangeConfig, func(_ context.Context, req api.ConfigurationRequest) (api.ConfigurationPlan, error) {
			m.received += req.Text
			plan := api.ConfigurationPlan{Repeats: req.Text == m.config}
			switch {
			case plan.Repeats:
			case req.DryRun:
				plan.Diff = "+new\n"
			default:
				m.config, m.revision = req.Text, m.revision+1
				plan.ID = revision().ID()
				m.fleet = *cmp.Or(req.Fleet, &m.fleet)
				m.fleet.Revision = revision().Number
			}
			return plan, nil
		}),
		api.Handle(api.SetFleet, func(_ context.Context, next roles.Fleet) (_ api.Empty, err error) {
			m.fleet, err = m.fleet.Update(next, "anna")
			return nil, err
		}),
		api.Handle(api.GetMe, func(context.Context, api.Empty) (api.Me, error) { return api.Me{Role: roles.LevelAdmin}, nil }),
		api.Handle(api.GetRecovery, func(context.Context, api.Empty) (api.Recovery, error) { return api.Recovery{Node: m.id}, nil }),
		api.Handle(api.ConfirmRecovery, func(context.Context, api.Confirmation) (api.Empty, error) { return nil, nil }),
		api.Handle(api.Revoke, m.revoke), api.Handle(api.ChangeMember, m.removePeer),
		api.Handle(api.ChangeRollout, func(context.Context, api.RolloutRequest) (api.Rollout, error) { return api.Rollout{}, nil }),
		api.Handle(api.UploadImage, func(_ context.Context, archive api.Upload) (rollout.Image, error) {
			content, err := io.ReadAll(archive)
			m.uploads = append(m.uploads, string(content))
			return rollout.Image{Digest: "sha256:1"}, err
		}),
		api.Handle(api.GetUsers, func(context.Context, api.Empty) (api.Access, error) { return api.Access{Users: m.users}, nil }),
		api.Handle(api.RemoveUser, func(_ context.Context, id string) (api.Empty, error) {
			m.users = slices.DeleteFunc(m.users, func(u api.User) bool { return u.ID == id })
			return nil, nil
		}),
		api.Handle(api.ApproveNode, func(_ context.Context, req api.ApprovalRequest) (api.Approval, error) {
			m.approvals = append(m.approvals, req)
			return api.Approval{Machines: req.Machines, Hours: req.Hours}, nil
		}),
		api.Handle(api.GetRecoveryKey, func(context.Context, string) (api.RecoveryKey, error) {
			return api.RecoveryKey{ID: m.id, Key: m.recoveryKey}, nil
		}),
		api.Handle(api.GetSnapshotKey, func(context.Context, api.Empty) (api.SnapshotKey, error) {
			return api.SnapshotKey{Sealed: []roles.Sealed{m.snapshotKey}}, nil
		}),
		api.Handle(api.RestoreSnapshot, func(_ context.Context, req api.RestoreRequest) (api.Restore, error) {
			m.received += req.Key
			return api.Restore{Snapshot: req.Snapshot, Locked: req.Key == ""}, nil
		}),
		api.Handle(api.GetToken, func(context.Context, api.Empty) (string, error) {
			return cmp.Or(m.rotated, &secret).Encode(), nil
		}),
		api.Handle(api.RotateToken, func(context.Context, api.Empty) (string, error) {
			next, err := token.Generate(token.Options{})
			m.rotations = append(m.rotations, "")
			m.rotated = &next
			return next.Encode(), cmp.Or(err, m.rotationErr)
		}),
		api.Handle(api.RotateTokenOnce, func(_ context.Context, name string) (bool, error) {
			next, err := token.Generate(token.Options{})
			m.rotations, m.rotated = append(m.rotations, name), &next
			return true, err
		}),
	}
}
