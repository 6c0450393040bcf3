package node

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/roles"
)

func TestRemoteUser_IsAddedAuthorizedAndRemoved(t *testing.T) {
	t.Parallel()
	a := startSingleNode(t)
	root, ctx := a.client(), t.Context()
	defer root.Close()
	laptop := client.Config{Dir: t.TempDir()}
	key, err := laptop.Key()
	require.NoError(t, err)
	let := func(right roles.AccessLevel) {
		req := api.UserRequest{ID: key.ID().String(), Name: "anna", Role: right}
		a.waitUntil("users can be added", func() bool { return do(root, api.AddUser, req) == nil })
	}
	let(roles.LevelViewer)
	all, err := api.Call(ctx, root, api.GetUsers, nil)
	require.NoError(t, err)
	require.Len(t, all.Users, 1)
	require.Equal(t, "root", all.Users[0].AddedBy)
	require.NotZero(t, all.TokenSince)

	site, err := api.Call(ctx, root, api.GetSite, nil)
	require.NoError(t, err)
	require.Equal(t, "kairos", site.Name, "nobody gave it another network_id")
	require.Len(t, site.Members, 1)
	require.True(t, site.Members[0].Master)
	require.Len(t, site.Members[0].Addresses, 1)
	site.Name = "berlin"
	require.NoError(t, laptop.SaveSite(site))

	way := laptop.Connection("berlin", "")
	defer func() { require.NoError(t, way.Close()) }()
	c := way.Client()
	defer c.Close()
	me, err := api.Call(ctx, c, api.GetMe, nil)
	require.NoError(t, err)
	require.Equal(t, api.Me{Name: "anna", Role: roles.LevelViewer}, me)
	status, err := api.Call(ctx, c, api.GetStatus, nil)
	require.NoError(t, err)
	require.Equal(t, "box", status.Hostname)
	_, err = api.Call(ctx, c, api.GetToken, nil)
	requireExit(t, api.ExitRefused, err)
	requireExit(t, api.ExitRefused, setDNS(c, "x.example", []string{"192.0.2.1"}))

	// Permissions are checked for each request.
	let(roles.LevelOperator)
	a.waitUntil("the role counts", func() bool { return setDNS(c, "x.example", []string{"192.0.2.1"}) == nil })
	archive := strings.NewReader("image")
	requireExit(t, api.ExitRefused, do(c, api.UploadImage, api.Upload{Reader: archive, Size: archive.Size()}))
	require.EqualValues(t, archive.Size(), archive.Len(), "the refusal precedes the upload")
	let(roles.LevelAdmin)
	a.waitUntil("the role counts", func() bool { _, err = api.Call(ctx, c, api.GetToken, nil); return err == nil })
	_, err = api.Call(ctx, c, api.GetKubeconfig, nil)
	requireExit(t, api.ExitRefused, err)

	require.NoError(t, do(root, api.RemoveUser, key.ID().String()))
	a.waitUntil("it is out", func() bool {
		_, err = api.Call(ctx, c, api.GetStatus, nil)
		return err != nil && len(a.host.RevokedUsers()) == 0
	})
	_, err = api.Call(ctx, c, api.GetStatus, nil)
	requireExit(t, api.ExitRefused, err)
	require.ErrorContains(t, err, "site berlin: this machine's key is not authorized")

	log, err := api.Call(ctx, root, api.GetAudit, nil)
	require.NoError(t, err)
	var lines []string
	for _, e := range log {
		lines = append(lines, strings.Join([]string{e.User, string(e.Role), e.Route, e.Target, e.Outcome}, ","))
	}
	for _, line := range []string{
		"root,admin,POST /v1/users,anna viewer,done", "anna,viewer,GET /v1/status,,done",
		"anna,viewer,GET /v1/token,,refused", "anna,operator,PUT /v1/dns/{name},x.example,done",
		"anna,admin,GET /v1/kubeconfig,,refused", "root,admin,DELETE /v1/users/{id}," + key.ID().String() + ",done",
	} {
		require.Contains(t, lines, line)
	}
}
