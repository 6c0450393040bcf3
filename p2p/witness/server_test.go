package witness

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/connlimit"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/internal/repair/repairtest"
)

// serve runs a witness on loopback until stop is called or the test ends.
func serve(t *testing.T, dir, listen string) (at Spec, stop func()) {
	t.Helper()
	return serveWith(t, Options{Dir: dir, Listen: listen})
}

func serveWith(t *testing.T, o Options) (at Spec, stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	ready, ended := make(chan []Spec, 1), make(chan error, 1)
	o.Log, o.Ready = slog.New(slog.DiscardHandler), func(specs []Spec) error { ready <- specs; return nil }
	go func() { ended <- Run(ctx, o) }()
	stop = func() {
		cancel()
		require.NoError(t, <-ended)
		ended <- nil
	}
	t.Cleanup(stop)
	select {
	case specs := <-ready:
		require.Len(t, specs, 1)
		return specs[0], stop
	case err := <-ended:
		ended <- nil
		require.NoError(t, err)
		return Spec{}, stop
	}
}

func secret(letter string) []byte { return []byte(strings.Repeat(letter, secretLen)) }

func client(t *testing.T, at Spec, ballot string) *Client {
	c := NewClient(at, secret(ballot))
	t.Cleanup(c.Close)
	return c
}

func TestWitnessServer_ServesVoteStatesAcrossRestart(t *testing.T) {
	dir := t.TempDir()
	at, stop := serve(t, dir, "127.0.0.1:0")
	at, err := ParseSpec(at.String())
	require.NoError(t, err)
	first, other := client(t, at, "a"), client(t, at, "b")
	isLeader := Request{OpLead, 1, 3, 0}

	_, err = first.Do(t.Context(), isLeader)
	require.ErrorIs(t, err, ErrNotFound)
	require.NoError(t, first.Create(t.Context()))
	require.NoError(t, first.Create(t.Context()))
	require.NoError(t, other.Create(t.Context()))
	want := Response{true, VoteState{Revision: 1, Term: 3, Vote: 1}}
	got, err := first.Do(t.Context(), isLeader)
	require.NoError(t, err)
	require.Equal(t, want, got)
	got, err = other.Do(t.Context(), Request{OpPreVote, 2, 1, 0})
	require.NoError(t, err)
	require.Zero(t, got.Term, "each site has its own vote state")

	stop()
	_, err = first.Do(t.Context(), isLeader)
	require.ErrorContains(t, err, at.Address)
	again, _ := serve(t, dir, at.Address)
	require.Equal(t, at, again, "the address is stable across restarts")
	isLeader.Revision = 1
	got, err = first.Do(t.Context(), isLeader)
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.NoError(t, first.Delete(t.Context()))
	_, err = first.Do(t.Context(), isLeader)
	require.ErrorIs(t, err, ErrNotFound)
}

func TestWitnessServer_RejectsWrongKeyPassOrRequest(t *testing.T) {
	at, _ := serve(t, t.TempDir(), "127.0.0.1:0")

	impostor := at
	impostor.key[0]++
	require.ErrorContains(t, client(t, impostor, "a").Create(t.Context()), "does not match the configured witness")
	noPass := at
	noPass.pass[0]++
	require.ErrorContains(t, client(t, noPass, "a").Create(t.Context()), "invalid witness password")
	_, err := client(t, at, "a").Do(t.Context(), Request{OpLead, 1, 1, 0})
	require.ErrorIs(t, err, ErrNotFound, "a wrong password creates no vote state")

	httpClient := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	defer httpClient.CloseIdleConnections()
	post := func(body string) (*http.Response, error) {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "https://"+at.Address, strings.NewReader(body))
		require.NoError(t, err)
		return httpClient.Do(r)
	}
	for _, body := range []string{"", "{}", "[]", `{"secret":"YQ=="}`, "\x00"} {
		resp, err := post(body)
		require.NoError(t, err)
		text, err := io.ReadAll(resp.Body)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		require.Equal(t, http.StatusBadRequest, resp.StatusCode, "%q", body)
		require.Contains(t, string(text), "Muster witness")
	}
	_, err = post(strings.Repeat(" ", 2*connlimit.MaxRequestSize))
	require.Error(t, err, "the request gets no response")
}

// fakeUnlocker registers every machine except one with a reserved name.
type fakeUnlocker struct {
	mu       sync.Mutex
	enrolled map[string]string
}

func (d *fakeUnlocker) Register(name string, machine []byte) ([]byte, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if string(machine) == `"stranger"` {
		return nil, errors.New("who is that?")
	}
	d.enrolled[name] = string(machine)
	return []byte(`"the witness"`), nil
}

func (d *fakeUnlocker) Revoke(name string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.enrolled, name)
	return nil
}

func (d *fakeUnlocker) Serve(ctx context.Context, _ *slog.Logger) error {
	<-ctx.Done()
	return errors.New("there is no IPv6")
}

func (d *fakeUnlocker) machines() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Sorted(maps.Values(d.enrolled))
}

func TestWitnessServer_RegistersAndRevokesDisks(t *testing.T) {
	d := &fakeUnlocker{enrolled: map[string]string{}}
	dir := t.TempDir()
	at, _ := serveWith(t, Options{Dir: dir, Listen: "127.0.0.1:0", OpenUnlocker: func(in string) (DiskUnlocker, error) {
		require.Equal(t, filepath.Join(dir, "disks"), in)
		return d, nil
	}})
	one := client(t, at, "a")
	other := one.WithSecret(secret("b"))
	for name, c := range map[string]*Client{`"one"`: one, `"other"`: other} {
		self, err := c.RegisterDisk(t.Context(), []byte(name))
		require.NoError(t, err)
		require.JSONEq(t, `"the witness"`, string(self))
	}
	require.Equal(t, []string{`"one"`, `"other"`}, d.machines())
	_, err := one.RegisterDisk(t.Context(), []byte(`"stranger"`))
	require.ErrorContains(t, err, "who is that?")

	noPass := at
	noPass.pass[0]++
	_, err = client(t, noPass, "a").RegisterDisk(t.Context(), []byte(`"guest"`))
	require.ErrorContains(t, err, "invalid witness password")
	require.NoError(t, client(t, at, "c").Delete(t.Context()))
	require.Equal(t, []string{`"one"`, `"other"`}, d.machines(), "each secret is a separate machine")
	require.NoError(t, other.Delete(t.Context()))
	require.Equal(t, []string{`"one"`}, d.machines())

	without, _ := serve(t, t.TempDir(), "127.0.0.1:0")
	_, err = client(t, without, "a").RegisterDisk(t.Context(), []byte(`"one"`))
	require.ErrorIs(t, err, ErrUnlockUnsupported)
	require.NoError(t, client(t, without, "a").Delete(t.Context()))
}

func TestWitnessServer_FailsOnCorruptIdentity(t *testing.T) {
	dir := t.TempDir()
	for _, text := range []string{"", "{}", `{"seed":"YQ==","pass":"YQ=="}`, strings.Repeat("x", 2*maxFileSize)} {
		require.NoError(t, durable.WriteFile(filepath.Join(dir, identityFile), []byte(text), 0o600))
		_, err := NewServer(dir, slog.New(slog.DiscardHandler))
		require.ErrorContains(t, err, identityFile)
		kept, err := os.ReadFile(filepath.Join(dir, identityFile))
		require.NoError(t, err)
		require.True(t, bytes.Equal(kept, []byte(text)))
	}
}

func TestWitnessServer_AdvertisesReachableAddresses(t *testing.T) {
	s, err := NewServer(t.TempDir(), slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	defer s.Close()
	for _, test := range []struct{ address, listens, want string }{
		{"", "192.0.2.7:4849", "192.0.2.7:4849"},
		{"", "[::ffff:192.0.2.7]:4849", "192.0.2.7:4849"},
		{"witness.example", "[::]:4849", "witness.example:4849"},
		{"witness.example:443", "[::]:4849", "witness.example:443"},
		{"2001:db8::1", "[::]:4849", "[2001:db8::1]:4849"},
	} {
		specs, err := s.specs(test.address, netip.MustParseAddrPort(test.listens))
		require.NoError(t, err)
		require.Len(t, specs, 1)
		require.Equal(t, test.want, specs[0].Address)
	}
	if specs, err := s.specs("", netip.MustParseAddrPort("[::]:4849")); err == nil { // the test machine may have no address
		for _, p := range specs {
			require.NotContains(t, p.Address, "127.0.0.1")
		}
	}
}

func TestWitnessOptions_ValidateRejectsInvalidValues(t *testing.T) {
	good := Options{Dir: "/tmp", Listen: ":4849", Address: "witness.example"}
	require.NoError(t, good.Validate())
	for want, corrupt := range map[string]func(*Options){
		"--state-dir is required":             func(o *Options) { o.Dir = "" },
		"--listen 4849: expected [HOST]:PORT": func(o *Options) { o.Listen = "4849" },
		"is not a unicast address":            func(o *Options) { o.Address = "0.0.0.0" },
		"has no valid host":                   func(o *Options) { o.Address = "a b" },
		`address "https:`:                     func(o *Options) { o.Address = "https://witness.example" },
		"must have a port from 1 to 65535":    func(o *Options) { o.Address = "witness.example:0" },
	} {
		bad := good
		corrupt(&bad)
		require.ErrorContains(t, bad.Validate(), want)
	}
}

func TestWitnessServer_RepairsIdentityAndAcceptsBackup(t *testing.T) {
	open := func(dir string) identity {
		id, err := openIdentity(dir, repair.Journal{})
		require.NoError(t, err)
		return id
	}
	dir, other := t.TempDir(), t.TempDir()
	want, path := open(dir), filepath.Join(dir, identityFile)
	for _, fault := range repairtest.Faults {
		info, err := os.Stat(path)
		require.NoError(t, err)
		if fault.Apply(t, dir, identityFile, 0.3, nil); fault == repairtest.Corrupted {
			require.NoError(t, os.Chtimes(path, time.Time{}, info.ModTime()))
		}
		require.Equal(t, want, open(dir), fault)
	}
	want = open(other)
	require.NoError(t, os.Rename(filepath.Join(other, identityFile), path))
	require.NoError(t, os.Chtimes(path, time.Time{}, time.Unix(1e9, 0)))
	require.Equal(t, want, open(dir))
}
