package node

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/server/commands"
	"github.com/muster-edge/muster/node/server/metrics"
)

// startSingleNode returns a running agent that is a single-node site.
func startSingleNode(t *testing.T) *testAgent {
	t.Helper()
	a := newTestAgent(t, "box", loopbackConfig(testToken(t), "", 1))
	a.start()
	// The node's own facts are published shortly after its phase changes.
	a.waitUntil("ready", func() bool { return a.isRunning() && a.nodes()[0].Ready && len(a.waitingFor()) == 0 })
	return a
}

// raw sends an arbitrary HTTP request to the socket, bypassing the API client.
func (a *testAgent) raw(method, path string, body io.Reader) *http.Response {
	a.t.Helper()
	request, err := http.NewRequestWithContext(a.t.Context(), method, "http://muster"+path, body)
	require.NoError(a.t, err)
	client := http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(context.Context, string, string) (net.Conn, error) {
			return net.Dial("unix", filepath.Join(a.opts.RunDir, api.SocketName))
		},
	}}
	response, err := client.Do(request)
	require.NoError(a.t, err)
	a.t.Cleanup(func() { _ = response.Body.Close() })
	return response
}

func requireExit(t *testing.T, code int, err error) {
	t.Helper()
	var exit *api.ExitError
	require.ErrorAs(t, err, &exit)
	require.Equal(t, code, exit.Code, err)
}

func TestAgentAPI_HandlesAllDeclaredRoutes(t *testing.T) {
	var declared []string
	answered := []string{api.GetRescue.Route} // the rescue service serves it in place of the agent
	for _, h := range (&Agent{metrics: &metrics.MeshServer{}}).apiHandlers() {
		answered = append(answered, h.Route)
	}
	for route := range api.Routes() {
		declared = append(declared, route)
	}
	require.ElementsMatch(t, declared, answered)
}

func TestAgentAPI_ServesLocalRequests(t *testing.T) {
	t.Parallel()
	a := startSingleNode(t)
	c, ctx := a.client(), t.Context()

	t.Run("the socket is its owner's alone", func(t *testing.T) {
		info, err := os.Stat(filepath.Join(a.opts.RunDir, api.SocketName))
		require.NoError(t, err)
		require.Equal(t, os.ModeSocket|0o600, info.Mode())
		require.NoFileExists(t, filepath.Join(a.opts.RunDir, api.SocketName+".new"))
	})
	t.Run("status, nodes, events, ledger", func(t *testing.T) {
		status, err := api.Call(ctx, c, api.GetStatus, nil)
		require.NoError(t, err)
		require.Equal(t, "box", status.Hostname)
		require.Equal(t, "box", status.CoordinatorHostname)
		require.Empty(t, status.Conditions.Blocking())
		require.NotNil(t, status.Conditions, "[] in JSON")
		nodes, err := api.Call(ctx, c, api.GetNodes, nil)
		require.NoError(t, err)
		require.Len(t, nodes, 1)
		require.Equal(t, api.PathSelf, nodes[0].Path)
		require.True(t, nodes[0].Ready)
		events, err := api.Call(ctx, c, api.GetEvents, nil)
		require.NoError(t, err)
		require.NotEmpty(t, events)
		rows, err := api.Call(ctx, c, api.GetLedger, "role/")
		require.NoError(t, err)
		require.Len(t, rows, 1)
		rows, err = api.Call(ctx, c, api.GetLedger, "no/such prefix&x=y")
		require.NoError(t, err)
		require.Equal(t, []api.Entry{}, rows)
	})
	t.Run("the policy changes where it may", func(t *testing.T) {
		require.NoError(t, a.apply("p2p.replace_after: 30m"))
		require.Equal(t, 30*time.Minute, a.policy().ReplaceAfter)
	})
	t.Run("the policy does not change where it may not", func(t *testing.T) {
		for _, text := range []string{
			"p2p.replace_afer: 30m",
			"p2p.minimum_nodes: many",
			"p2p.minimum_nodes: 0",
			"p2p.replace_after: " + strings.Repeat("x", api.MaxRequestSize),
		} {
			requireExit(t, api.ExitUsage, a.apply(text))
		}
		policy, err := api.Call(ctx, c, api.GetPolicy, nil)
		require.NoError(t, err)
		require.Equal(t, 1, policy.MasterCount())
	})
	t.Run("records", func(t *testing.T) {
		require.NoError(t, setDNS(c, "Registry.example", []string{"10.1.0.7", "fd00::7"}))
		records, err := api.Call(ctx, c, api.GetDNS, nil)
		require.NoError(t, err)
		require.Len(t, records, 1)
		require.Equal(t, "registry.example", records[0].Name)
		require.Len(t, records[0].Addresses, 2)
		require.NoError(t, do(c, api.RemoveDNS, "registry.example"))
		records, err = api.Call(ctx, c, api.GetDNS, nil)
		require.NoError(t, err)
		require.Empty(t, records)
	})
	t.Run("records that cannot be", func(t *testing.T) {
		requireExit(t, api.ExitUsage, setDNS(c, "x.example", []string{"ten"}))
		requireExit(t, api.ExitUsage, setDNS(c, "x.example", nil))
		requireExit(t, api.ExitUsage, do(c, api.RemoveDNS, "x.example"))
		requireExit(t, api.ExitUsage, setDNS(c, "not a name", []string{"10.1.0.7"}))
		requireExit(t, api.ExitUsage, setDNS(c, "../policy", []string{"10.1.0.7"}))
	})
	t.Run("what is no call of ours", func(t *testing.T) {
		for _, call := range []struct{ method, path string }{
			{"GET", "/"}, {"GET", "/v2/status"}, {"DELETE", "/v1/status"}, {"POST", "/v1/policy"},
		} {
			response := a.raw(call.method, call.path, nil)
			require.Equal(t, http.StatusBadRequest, response.StatusCode, call)
			require.Equal(t, "application/json", response.Header.Get("Content-Type"))
		}
		response := a.raw("PUT", "/v1/dns/x.example", strings.NewReader(`{"not":"a list"}`))
		require.Equal(t, http.StatusBadRequest, response.StatusCode)
		response = a.raw("POST", "/v1/configuration", strings.NewReader(`[1]`))
		require.Equal(t, http.StatusBadRequest, response.StatusCode)
	})
	t.Run("metrics", func(t *testing.T) {
		text, err := io.ReadAll(a.raw("GET", "/metrics", nil).Body)
		require.NoError(t, err)
		for _, line := range []string{
			"muster_ready 1", `muster_phase{phase="running"} 1`, "muster_coordinator 1", "muster_ledger_quorum 1",
			`muster_members{status="alive"} 1`,
		} {
			require.Contains(t, string(text), line)
		}
	})
	t.Run("looks give no secret away", func(t *testing.T) { // the audit log omits them
		token, err := api.Call(ctx, c, api.GetToken, nil)
		require.NoError(t, err)
		looks := 0
		for name, route := range api.Routes() {
			if route.ReadOnly {
				text, err := io.ReadAll(a.raw(http.MethodGet, strings.TrimPrefix(name, "GET "), nil).Body)
				require.NoError(t, err)
				require.NotContains(t, string(text), token, name)
				looks++
			}
		}
		require.Greater(t, looks, 10)
	})
	t.Run("asking all at once", func(t *testing.T) {
		var group sync.WaitGroup
		for range 8 {
			group.Go(func() {
				c := a.client()
				defer c.Close()
				for range 20 {
					_, err := api.Call(ctx, c, api.GetStatus, nil)
					if err == nil {
						_, err = api.Call(ctx, c, api.GetNodes, nil)
					}
					if err != nil {
						t.Error(err)
					}
				}
			})
		}
		group.Wait()
	})
}

func TestAgentAPI_ReportsMissingSite(t *testing.T) {
	t.Parallel()
	a := newTestAgent(t, "box", loopbackConfig(testToken(t), "", 2))
	a.start()
	a.waitUntil("searching", func() bool { return a.phase().Phase == api.PhaseSearching })
	c, ctx := a.client(), t.Context()
	_, err := api.Call(ctx, c, api.GetPolicy, nil)
	requireExit(t, api.ExitFailed, err)
	require.ErrorContains(t, err, "muster why")
	_, err = api.Call(ctx, c, api.GetLedger, "")
	require.ErrorIs(t, textError(err), commands.ErrNoSite)
	_, err = api.Call(ctx, c, api.GetKubeconfig, nil)
	requireExit(t, api.ExitFailed, err)
	nodes, err := api.Call(ctx, c, api.GetNodes, nil)
	require.NoError(t, err)
	require.Len(t, nodes, 1)
}

// textError maps an error from the socket back to its sentinel, by its text.
func textError(err error) error {
	if err != nil && err.Error() == commands.ErrNoSite.Error() {
		return commands.ErrNoSite
	}
	return err
}

func TestSupervisor_ReceivesStatusAndWatchdogNotifications(t *testing.T) {
	t.Parallel()
	a := newTestAgent(t, "box", loopbackConfig(testToken(t), "", 1))
	var mu sync.Mutex
	var received []string
	a.opts.Supervisor = Supervisor{WatchdogTimeout: 10 * time.Millisecond, Notify: func(s string) {
		mu.Lock()
		defer mu.Unlock()
		received = append(received, s)
	}}
	msg := func(line string) bool {
		mu.Lock()
		defer mu.Unlock()
		for _, h := range received {
			if h == line {
				return true
			}
		}
		return false
	}
	a.start()
	a.waitUntil("running and alive", func() bool { return msg("STATUS=running") && msg("WATCHDOG=1") })
	a.stop()
	require.Equal(t, "READY=1\nSTATUS=starting", received[0], "as soon as the API answers")
	require.True(t, msg("STOPPING=1"))
}

// FuzzRequests checks that a request body either round-trips or is rejected as a bad request.
func FuzzRequests(f *testing.F) {
	for _, body := range []string{
		`{"confirm":true}`, `{"confirm":true,"lose_newer":false}`, `{"action":"leave","node":""}`, `["192.0.2.1"]`,
		`{"node":"kiosk-7","reason":"stolen","confirm":true}`,
		`{"confirm":true}{"confirm":false}`, `{"Confirm":1}`, `[`, ``, `null`, `{"yse":true}`,
	} {
		f.Add([]byte(body))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		requireRoundTrip[api.RecoveryRequest](t, body)
		requireRoundTrip[api.AbandonRequest](t, body)
		requireRoundTrip[api.ChangeRequest](t, body)
		requireRoundTrip[api.RevokeRequest](t, body)
		requireRoundTrip[[]string](t, body)
	})
}

// requireRoundTrip echoes a request, and checks that echoing the result again does not change it.
func requireRoundTrip[T any](t *testing.T, body []byte) {
	echo := api.Handle(api.Endpoint[T, T]{}, func(_ context.Context, req T) (T, error) { return req, nil })
	read := func(text []byte) *httptest.ResponseRecorder {
		w := httptest.NewRecorder()
		echo.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/", bytes.NewReader(text)))
		return w
	}
	msg := read(body)
	if msg.Code != http.StatusOK {
		require.Equal(t, http.StatusBadRequest, msg.Code)
		return
	}
	require.Equal(t, msg.Body.String(), read(msg.Body.Bytes()).Body.String())
}
