package client

import (
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
)

func TestCredential_IsBoundToSiteID(t *testing.T) {
	cfg, site := Config{Dir: t.TempDir()}, testSite()
	for i := range site.Members {
		site.Members[i].Addresses = nil // so that nothing is dialled
	}
	kept := Credential{
		Certificate: api.Certificate{CA: "old", Expires: time.Now().Add(time.Hour)}, Site: site.ID, Port: 20123,
	}
	require.NoError(t, cfg.SaveSite(site))
	require.NoError(t, os.Mkdir(filepath.Join(cfg.Dir, "kubernetes"), 0o700))
	require.NoError(t, durable.WriteJSON(filepath.Join(cfg.Dir, "kubernetes", "berlin.json"), kept))
	found, err := cfg.Credential(t.Context(), "berlin")
	require.NoError(t, err)
	require.Equal(t, "old", found.CA)
	config, err := found.kubeconfig("berlin", "muster")
	require.NoError(t, err)
	require.Contains(t, config, "server: https://127.0.0.1:20123\n")

	site.ID = "a new one"
	require.NoError(t, cfg.SaveSite(site))
	_, err = cfg.Credential(t.Context(), "berlin")
	require.ErrorIs(t, err, api.ErrNoAgent, "the new site is contacted")
}

func TestFreePort_IsStableAndSkipsUsedPorts(t *testing.T) {
	cfg := Config{Dir: t.TempDir()}
	require.NoError(t, os.Mkdir(filepath.Join(cfg.Dir, "kubernetes"), 0o700))
	first, err := cfg.freePort("berlin")
	require.NoError(t, err)
	again, err := cfg.freePort("berlin")
	require.NoError(t, err)
	require.Equal(t, first, again)

	require.NoError(t, durable.WriteJSON(cfg.credentialPath("berlin"), Credential{Port: first}))
	second, err := cfg.freePort("berlin") // as if another site's ID hashed to the same port
	require.NoError(t, err)
	require.NotEqual(t, first, second)

	listener, err := net.Listen("tcp", Credential{Port: second}.Address())
	require.NoError(t, err)
	defer listener.Close()
	third, err := cfg.freePort("berlin")
	require.NoError(t, err)
	require.NotContains(t, []int{first, second}, third, "somebody else listens there")
}

func TestCheckForward_NamesWhyNoAPIServerResponds(t *testing.T) {
	server := httptest.NewTLSServer(nil)
	credential := Credential{Port: server.Listener.Addr().(*net.TCPAddr).Port}
	cause := condition.QuorumLost.New("required", 2, "total", 3, "missing", 1, "nodes", []string{"b"}).List().Explain(nil)
	master := serve(t, func(*http.Request) any { return api.Summary{Site: testSite().ID, IsMaster: true, Conditions: cause} })
	master.Master = true
	check := func() error {
		cfg, site := Config{Dir: t.TempDir()}, testSite()
		site.Members, site.MDNSLabel = []api.SiteMember{master}, ""
		require.NoError(t, cfg.SaveSite(site))
		return cfg.CheckForward(t.Context(), site.Name, credential)
	}
	require.NoError(t, check())
	server.Close()
	require.ErrorContains(t, check(), "Quorum is lost")
	master.Addresses = nil
	require.ErrorIs(t, check(), api.ErrNoAgent)
}
