package client

import (
	"encoding/json"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/roles"
)

// withLostMaster returns a site whose only master has no address, so that dialling it fails at once.
func withLostMaster(workers ...api.SiteMember) api.Site {
	site := testSite()
	site.Members = append([]api.SiteMember{{ID: kiosk1, Hostname: "kiosk-1", Master: true}}, workers...)
	return site
}

func requireExit(t *testing.T, code int, err error) {
	t.Helper()
	var exit *api.ExitError
	require.ErrorAs(t, err, &exit)
	require.Equal(t, code, exit.Code)
}

func TestConnection_SendsOnlyStatusRequestsToUnnamedWorker(t *testing.T) {
	var mu sync.Mutex
	var received []string
	worker := serve(t, func(r *http.Request) any {
		mu.Lock()
		defer mu.Unlock()
		received = append(received, r.Method+" "+r.URL.Path)
		return nil
	})
	cfg := Config{Dir: t.TempDir()}
	require.NoError(t, cfg.SaveSite(withLostMaster(worker)))
	pool := cfg.ClientPool("berlin")
	defer pool.Close()
	sensitive := func(c *api.Client) []error {
		ctx := t.Context()
		_, apply := api.Call(ctx, c, api.ChangeConfig, api.ConfigurationRequest{Text: "secret", DryRun: true})
		_, show := api.Call(ctx, c, api.GetConfigText, nil)
		_, token := api.Call(ctx, c, api.GetToken, nil)
		_, revoke := api.Call(ctx, c, api.Revoke, api.RevokeRequest{Node: "kiosk-9", Confirm: true})
		_, certify := api.Call(ctx, c, api.IssueCertificate, api.CertificateRequest{})
		_, snapshotKey := api.Call(ctx, c, api.GetSnapshotKey, nil)
		return []error{apply, show, token, revoke, certify, snapshotKey}
	}

	_, err := api.Call(t.Context(), pool.Client(""), api.GetStatus, nil)
	require.NoError(t, err)
	for _, err := range sensitive(pool.Client("")) {
		require.ErrorIs(t, err, api.ErrNoAgent)
		require.ErrorContains(t, err, "`muster --site berlin login --replace`")
	}
	mu.Lock()
	require.Equal(t, []string{"GET /v1/status"}, received)
	mu.Unlock()

	for _, err := range sensitive(pool.Client(worker.Hostname)) {
		require.NoError(t, err, "a node that the user names gets every request")
	}
}

func TestConnection_RefusesAmbiguousHostname(t *testing.T) {
	impostor := startNode(t, testSite())
	impostor.Hostname = "kiosk-2"
	cfg := Config{Dir: t.TempDir()}
	require.NoError(t, cfg.SaveSite(withLostMaster(impostor, api.SiteMember{ID: kiosk2, Hostname: "kiosk-2"})))
	pool := cfg.ClientPool("berlin")
	defer pool.Close()
	_, err := api.Call(t.Context(), pool.Client("kiosk-2"), api.GetStatus, nil)
	requireExit(t, api.ExitUsage, err)
}

func TestPin_ConfirmsOnlyTheAcceptedRecovery(t *testing.T) {
	for _, role := range []roles.AccessLevel{roles.LevelAdmin, roles.LevelViewer} {
		var reported atomic.Pointer[api.Site]
		confirmations := make(chan api.Confirmation, 1)
		successor := serve(t, func(r *http.Request) any {
			file := *reported.Load()
			switch r.Method + " " + r.URL.Path {
			case api.GetMe.Route:
				return api.Me{Role: role}
			case api.GetRecovery.Route: // it asks for control of another site
				return api.Recovery{Site: "0ther", Generation: 9 << 32, Node: file.Members[0].ID}
			case api.ConfirmRecovery.Route:
				var c api.Confirmation
				assert.NoError(t, json.NewDecoder(r.Body).Decode(&c))
				confirmations <- c
			}
			return statusOf(r, masterSummary(file.Generation, true), file)
		})
		before := withLostMaster(successor)
		cfg := Config{Dir: t.TempDir()}
		require.NoError(t, cfg.SaveSite(before))
		successor.Master = true
		recovered := testSite()
		recovered.Generation = 1<<32 | 7
		recovered.Members = []api.SiteMember{successor}
		reported.Store(&recovered)

		require.NoError(t, cfg.Pin(t.Context(), cfg.Contact(t.Context(), before, nil)))
		require.Equal(t, recovered.Members, savedMembers(t, cfg))
		if role != roles.LevelAdmin {
			require.Empty(t, confirmations)
			continue
		}
		key, err := cfg.Key()
		require.NoError(t, err)
		accepted := generations.Site{ID: before.ID, Generation: recovered.Generation}
		want, err := generations.Statement{Site: accepted, Node: successor.ID}.Sign(key.Ed25519())
		require.NoError(t, err)
		require.Len(t, confirmations, 1)
		require.Equal(t, want, (<-confirmations).Signature)
	}
}
