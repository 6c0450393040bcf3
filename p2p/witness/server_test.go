package witness

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/connlimit"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/roster"
	"github.com/muster-edge/muster/p2p/token"
)

// serve runs a witness on loopback until stop is called or the test ends.
func serve(t *testing.T, dir, listen string) (at Spec, stop func()) {
	t.Helper()
	return serveWith(t, Config{Dir: dir}, listen)
}

const testIncarnation = "first"

// serveWith serves one site, whose first master is that of [client].
func serveWith(t *testing.T, cfg Config, listen string) (at Spec, stop func()) {
	t.Helper()
	masters := testMasters(t)
	cfg.Key, cfg.Incarnation, cfg.Log = identitytest.FromSeed(t, 100), testIncarnation, slog.New(slog.DiscardHandler)
	cfg.Roster = roster.NewIndex(roster.Roster{Sites: []roster.Site{{Keys: []token.SiteKey{"shop"}, Nodes: masters}}})
	s, err := Open(cfg)
	require.NoError(t, err)
	for _, master := range masters {
		_, err = s.handle(wireRequest{Credential: Credential{Node: master}, Enrol: &enrolRequest{Masters: masters}})
		require.NoError(t, err)
	}
	listener, err := s.Listen(t.Context(), listen)
	require.NoError(t, err)
	at, err = NewSpec(cfg.Key, listener.Addr().String())
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- errors.Join(s.Serve(ctx, listener, s), s.Close()) }()
	stop = sync.OnceFunc(func() {
		cancel()
		require.NoError(t, <-ended)
	})
	t.Cleanup(stop)
	return at, stop
}

func testMasters(t *testing.T) []peer.ID {
	return []peer.ID{identitytest.FromSeed(t, 1).ID(), identitytest.FromSeed(t, 50).ID()}
}

func secret(letter string) []byte { return []byte(strings.Repeat(letter, secretLen)) }

func client(t *testing.T, at Spec, ballot string) *Client {
	c := NewClient(at, NewCredential(at, identitytest.FromSeed(t, 1), secret(ballot), testIncarnation, testMasters(t)...))
	t.Cleanup(c.Close)
	return c
}

func TestWitnessServer_ServesVoteStatesAcrossRestart(t *testing.T) {
	dir := t.TempDir()
	at, stop := serve(t, dir, "127.0.0.1:0")
	at, err := ParseSpec(at.String())
	require.NoError(t, err)
	first, other := client(t, at, "a"), client(t, at, "b")
	isLeader := ledgerRequest(OpLead, masterA, 3, 0)

	_, err = first.Do(t.Context(), isLeader)
	require.ErrorIs(t, err, ErrNotFound)
	require.NoError(t, first.Create(t.Context()))
	require.NoError(t, first.Create(t.Context()))
	require.NoError(t, other.Create(t.Context()))
	self := testMasters(t)[0].String() // whatever the request says
	want := Response{true, NewVoteState([2]string{self, testMasters(t)[1].String()})}
	want.Revision = 1
	want.Votes[LogLedger] = Vote{Term: 3, For: self}
	got, err := first.Do(t.Context(), isLeader)
	require.NoError(t, err)
	require.Equal(t, want, got)
	got, err = other.Do(t.Context(), ledgerRequest(OpPreVote, masterB, 1, 0))
	require.NoError(t, err)
	require.Zero(t, got.Votes, "each site has its own vote state")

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

func TestWitnessServer_RejectsWrongKeySignatureOrRequest(t *testing.T) {
	at, _ := serve(t, t.TempDir(), "127.0.0.1:0")

	impostor := at
	impostor.key[0]++
	require.ErrorContains(t, client(t, impostor, "a").Create(t.Context()), "does not match the configured witness")
	forged := NewCredential(at, identitytest.FromSeed(t, 2), secret("a"), testIncarnation)
	forged.Node = identitytest.FromSeed(t, 1).ID()
	require.ErrorContains(t, client(t, at, "a").WithCredential(forged).Create(t.Context()), "invalid request")
	_, err := client(t, at, "a").Do(t.Context(), ledgerRequest(OpLead, masterA, 1, 0))
	require.ErrorIs(t, err, ErrNotFound, "a wrong signature creates no vote state")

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
