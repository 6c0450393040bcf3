package rescue

import (
	"context"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/relay/relaytest"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/upgrade/boot"
)

type onTrial bool

func (o onTrial) OnTrial() bool { return bool(o) }

func newWriter(t *testing.T) *Writer {
	node, err := identity.FromSeed(make([]byte, 32))
	require.NoError(t, err)
	return &Writer{OEM: t.TempDir(), Identity: node, Relays: []string{"relay"}, Config: onTrial(false)}
}

func genesis(t *testing.T) roles.Entry {
	return sitetest.Record(t, roles.KeyGenesis, 1, roles.Genesis{})
}

// write reconciles with one admin, and returns the file.
func write(t *testing.T, w *Writer, admin string) File {
	t.Helper()
	user := roles.User{Name: admin, Level: roles.LevelAdmin}
	view := decisions.NewView(1, genesis(t), sitetest.Record(t, roles.UserKey(roles.NodeID(admin)), 1, user))
	result, err := w.Reconcile(t.Context(), &site.Snapshot{View: view})
	require.NoError(t, err)
	require.Empty(t, result.Conditions)
	f, _ := Read(w.OEM)
	return f
}

// Recovery images are rarely upgraded, so this text may only gain fields.
func TestWriter_WritesFrozenFormat(t *testing.T) {
	t.Setenv("HTTPS_PROXY", "http://proxy:3128")
	t.Setenv("NO_PROXY", "localhost")
	w := newWriter(t)
	write(t, w, "anna")
	text, err := os.ReadFile(Path(w.OEM))
	require.NoError(t, err)
	require.JSONEq(t, `{"version": 1, "seed": "pqLjsvUzr6VnwtRZSAIJdgLqBFUNQgbLBfc9UqcLYto=",
		"tag": "rescue:4kx6nXTN:jgIq76kf36ndWXLiR/+l9bMWli3QB613y4R2L38RkAHkPvrw9qrbxuYh2/Cb0SrlPfQUqi62F8xbAIHS0SkADA",
		"relays": ["relay"], "proxy": "http://proxy:3128", "no_proxy": "localhost",
		"users": {"anna": {"name": "anna", "role": "admin"}}}`, string(text))
}

func TestWriter_RestoresSameKeyAfterCorruption(t *testing.T) {
	w := newWriter(t)
	before := write(t, w, "anna")
	require.NoError(t, os.Truncate(Path(w.OEM), 20))
	_, err := Read(w.OEM)
	require.Error(t, err)
	require.Equal(t, before, write(t, w, "anna"))
}

func TestWriter_KeepsRelaysButNotUsersDuringConfigurationTrial(t *testing.T) {
	w := newWriter(t)
	write(t, w, "anna")
	w.Relays, w.Config = nil, onTrial(true)
	f := write(t, w, "bob")
	require.Equal(t, []string{"relay"}, f.Relays)
	require.NotContains(t, f.Users, roles.NodeID("anna"))

	w.Config = onTrial(false)
	for range 2 {
		write(t, w, "bob")
		require.NoFileExists(t, Path(w.OEM))
	}
}

func TestWriter_KeepsUsersWhileLedgerIsRepaired(t *testing.T) {
	w := newWriter(t)
	before := write(t, w, "anna")
	_, err := w.Reconcile(t.Context(), &site.Snapshot{View: decisions.NewView(0)})
	require.NoError(t, err)
	after, err := Read(w.OEM)
	require.NoError(t, err)
	require.Equal(t, before, after)
}

func TestLastError_StartsServiceAtOnceUntilAgentIsStable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		machine := &flakyMachine{state: api.RescueAgentDown, pattern: "-"}
		service := Service{RunDir: t.TempDir(), Machine: machine}
		require.ErrorIs(t, RecordError(service.RunDir, func() error { return os.ErrInvalid }), os.ErrInvalid)
		require.True(t, service.isNeeded(t.Context()))
		require.Equal(t, 1, machine.probes)

		require.NoError(t, RecordError(service.RunDir, func() error {
			require.EqualError(t, LastError(service.RunDir), os.ErrInvalid.Error())
			time.Sleep(2 * stableAfter)
			return LastError(service.RunDir)
		}))
	})
}

func TestWriter_OmitsProxyLoginOnEncryptedDisk(t *testing.T) {
	for proxy, want := range map[string]string{"http://u:S3@cret@proxy:3128": "http://proxy:3128", "u:S3cret@proxy": "proxy"} {
		t.Setenv("HTTPS_PROXY", proxy)
		w := newWriter(t)
		require.Equal(t, proxy, write(t, w, "anna").Proxy)
		require.NoError(t, os.Mkdir(filepath.Join(w.OEM, boot.SecretsDir), 0o700))
		require.Equal(t, want, write(t, w, "anna").Proxy)
	}
}

func TestWriter_ReportsUnwritableFile(t *testing.T) {
	w := newWriter(t)
	require.NoError(t, os.WriteFile(filepath.Dir(Path(w.OEM)), nil, 0o600))
	result, err := w.Reconcile(t.Context(), &site.Snapshot{View: decisions.NewView(1, genesis(t))})
	require.NoError(t, err)
	require.Equal(t, condition.RescueFileStale, result.Conditions[0].Code)
}

// flakyMachine has an agent that responds to the probes at which pattern, repeated, has a plus.
type flakyMachine struct {
	state   api.RescueState
	pattern string
	probes  int
}

func (m *flakyMachine) Status() api.Rescue { return api.Rescue{State: m.state} }

func (m *flakyMachine) AgentResponds(context.Context) bool {
	m.probes++
	return m.pattern[(m.probes-1)%len(m.pattern)] == '+'
}

func TestService_IsNeededInRecoveryOrWhileAgentKeepsFailing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		restart := "---" + strings.Repeat("+", probesPerRound)
		for pattern, want := range map[string]bool{"+": false, restart: false, "-": true, "-+": true} {
			service := Service{Machine: &flakyMachine{state: api.RescueAgentDown, pattern: pattern}}
			require.Equal(t, want, service.isNeeded(t.Context()), pattern)
		}
		require.True(t, Service{Machine: &flakyMachine{state: api.RescueLocked}}.isNeeded(t.Context()))
	})
}

func TestService_DropsUserWhomAgentRemovesMeanwhile(t *testing.T) {
	r, w := relaytest.Start(t), newWriter(t)
	anna, bob := identitytest.FromSeed(t, 1), identitytest.FromSeed(t, 2)
	r.Pin(w.Identity.ID())
	w.Relays = []string{r.Spec.String()}
	write(t, w, anna.ID().String())
	service := Service{
		OEM: w.OEM, RunDir: t.TempDir(), Machine: &flakyMachine{state: api.RescueAgentDown, pattern: "-+"},
		Log: slog.New(slog.DiscardHandler), interval: time.Millisecond,
	}
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- service.Run(ctx) }()
	defer func() { stop(); require.NoError(t, <-done) }()
	var machines []relay.Machine
	waitListed := func(user *identity.Identity) {
		require.Eventually(t, func() bool {
			machines, _ = relay.Client{Key: user}.List(ctx, r.Spec.String()) // retried
			return len(machines) == 1
		}, time.Minute, 5*time.Millisecond)
	}
	waitListed(anna)
	require.Eventually(t, func() bool { return RelayState(service.RunDir) == api.RelayConnected }, time.Minute, time.Millisecond)
	laptop, err := p2p.NewHost(p2p.HostConfig{
		Identity: anna, RelayDialer: relay.Client{Key: anna},
		MembershipStatus: func(peer.ID) identity.MembershipStatus { return identity.StatusMember },
	})
	require.NoError(t, err)
	defer laptop.Close()
	machine := peer.AddrInfo{ID: machines[0].ID, Addrs: relay.Addrs([]string{r.Spec.String()})}
	require.NoError(t, laptop.Connect(ctx, machine))
	client := api.NewRemoteClient(func(ctx context.Context) (net.Conn, error) {
		stream, err := laptop.Open(ctx, machine.ID, api.Protocol)
		if err != nil {
			return nil, err
		}
		return p2p.NewStreamConn(stream), nil
	}, "machine")
	defer client.Close()
	_, err = api.Call(ctx, client, api.GetRescue, nil)
	require.NoError(t, err)

	write(t, w, bob.ID().String())
	waitListed(bob)
	_, err = api.Call(ctx, client, api.GetRescue, nil)
	require.Error(t, err, "an open connection keeps no access")
}

func TestRelayState_ExpiresWithService(t *testing.T) {
	path := filepath.Join(t.TempDir(), relayStateFile)
	require.NoError(t, os.WriteFile(path, []byte(api.RelayConnected), 0o600))
	require.NoError(t, os.Chtimes(path, time.Time{}, time.Now().Add(-2*relayStateLifetime)))
	require.Empty(t, RelayState(filepath.Dir(path)))
}

func FuzzRescueFile(f *testing.F) {
	f.Add([]byte(`{"version":1,"seed":"AA==","relays":["x"],"users":{"a":{"role":"admin"}}}`))
	f.Fuzz(func(_ *testing.T, text []byte) {
		if file, err := parse(text); err == nil {
			(&userList{users: file.Users}).keys()
			_, _ = identity.FromSeed(file.Seed)
		}
	})
}

func TestLastError_ShowsPanic(t *testing.T) {
	const dirEnv = "RESCUE_TEST_RUN_DIR"
	if dir := os.Getenv(dirEnv); dir != "" {
		_ = RecordError(dir, func() error {
			go func() { panic("bad page") }()
			select {}
		})
	}
	dir := t.TempDir()
	require.Error(t, RecordError(dir, func() error { return os.ErrDeadlineExceeded }))
	t.Setenv(dirEnv, dir)
	require.Error(t, exec.CommandContext(t.Context(), os.Args[0], "-test.run", t.Name()).Run())
	require.EqualError(t, LastError(dir), "panic: bad page")
}
