package node

import (
	"context"
	"io"
	"net/http"
	"net/http/cookiejar"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/webui"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/roles"
)

func TestWebUI_ReportsRemovalOfItsUser(t *testing.T) {
	t.Parallel()
	a := startSingleNode(t)
	root := a.client()
	defer root.Close()
	laptop := client.Config{Dir: t.TempDir()}
	key, err := laptop.Key()
	require.NoError(t, err)
	anna := api.UserRequest{ID: key.ID().String(), Name: "anna", Role: roles.LevelViewer}
	a.waitUntil("the user is added", func() bool { _, err := api.Call(t.Context(), root, api.AddUser, anna); return err == nil })
	site, err := api.Call(t.Context(), root, api.GetSite, nil)
	require.NoError(t, err)
	require.NoError(t, laptop.SaveSite(site))

	ways := laptop.ClientPool(site.Name)
	defer ways.Close()
	server, err := webui.Listen(func(_ context.Context, id string) (*api.Client, error) { return ways.Client(id), nil })
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	served := make(chan error, 1)
	go func() { served <- server.Serve(ctx) }()
	defer func() { stop(); require.NoError(t, <-served) }()

	browser := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	browser.Jar, err = cookiejar.New(nil)
	require.NoError(t, err)
	get := func(url string) string {
		response, err := browser.Get(url)
		require.NoError(t, err)
		defer response.Body.Close()
		page, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		return string(page)
	}
	link := server.URL()
	get(link)
	page, _, _ := strings.Cut(link, "/login")
	page += "/nodes/box"
	a.waitUntil("the page shows the node's events", func() bool {
		return strings.Contains(get(page), "this node became the coordinator")
	})
	require.Contains(t, get(page), "Logged in as anna (viewer)")
	require.NotContains(t, get(page), "Reboot…")

	require.NoError(t, do(root, api.RemoveUser, anna.ID))
	a.waitUntil("the page reports the removal", func() bool { return strings.Contains(get(page), "authorized") })
	require.Contains(t, get(page), "This page is out of date")
}
