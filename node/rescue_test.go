package node

import (
	"context"
	"io"
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/node/rescue"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/relay/relaytest"
	"github.com/muster-edge/muster/roles"
)

type lockedMachine struct{}

func (lockedMachine) AgentResponds(context.Context) bool { return false }

func (lockedMachine) Status() api.Rescue {
	return api.Rescue{State: api.RescueLocked, Reason: "The disk is locked."}
}

func TestRescue_MachineWithoutAgentIsListedAndAuditsItsUsers(t *testing.T) {
	t.Parallel()
	ctx, token := t.Context(), testToken(t)
	r := relaytest.Start(t, token)
	a := newTestAgent(t, "kiosk", loopbackConfig(token, "", 1)+"  relays: ["+r.Spec.String()+"]\n")
	a.opts.OEMDir, a.opts.Slots = t.TempDir(), trialSlots{}
	a.start()
	a.waitUntil("it is a master", func() bool { return a.status().Role.IsMaster() })
	root := a.client()
	defer root.Close()
	laptop := client.Config{Dir: t.TempDir()}
	key, err := laptop.Key()
	require.NoError(t, err)
	user := api.UserRequest{ID: key.ID().String(), Name: "olaf", Role: roles.LevelOperator}
	a.waitUntil("users can be added", func() bool { return do(root, api.AddUser, user) == nil })
	a.waitUntil("the rescue file has the user", func() bool { f, _ := rescue.Read(a.opts.OEMDir); return len(f.Users) == 1 })
	site, err := api.Call(ctx, root, api.GetSite, nil)
	require.NoError(t, err)
	site.MDNSLabel = ""
	r.Pin(a.identity.ID())
	require.NoError(t, laptop.SaveSite(site))
	text, err := os.ReadFile(rescue.Path(a.opts.OEMDir))
	require.NoError(t, err)
	require.NotContains(t, string(text), token)

	// The agent keeps running, as if the rescue file were on a stolen copy of the disk.
	serviceCtx, stop := context.WithCancel(ctx)
	done := make(chan error, 1)
	service := rescue.Service{OEM: a.opts.OEMDir, RunDir: t.TempDir(), Machine: lockedMachine{}, Log: a.log}
	go func() { done <- service.Run(serviceCtx) }()
	defer func() { stop(); require.NoError(t, <-done) }()
	var found client.Rescue
	a.waitUntil("the relay lists the rescue key", func() bool {
		presence, _ := laptop.Presence(ctx, site)
		found, err = presence.FindRescue(site, "kiosk")
		return err == nil
	})
	table, sites := fleet.OpenTable(laptop), []api.Site{site}
	require.NoError(t, table.Refresh(ctx, sites, fleet.RefreshOptions{}))
	row := table.Rows(sites)[0]
	require.Equal(t, fleet.StateRescue, row.State)
	require.Equal(t, api.RescueLocked, row.Rescues[0].State)
	require.Contains(t, row.Reason, "kiosk: The disk is locked.")
	require.Equal(t, identity.StatusUnknown, a.membershipStatus(found.ID), "the rescue key has no access to the site")

	connection := laptop.RescueConnection(site, found)
	defer connection.Close()
	session := connection.Client()
	defer session.Close()
	requireExit(t, api.ExitRefused, do(session, api.GetSSHHostKeys, nil))
	if tunnel, err := connection.OpenSSH(ctx); err == nil {
		_, err = io.ReadAll(tunnel)
		require.Error(t, err)
	}
	audit, err := api.Call(ctx, root, api.GetAudit, nil)
	require.NoError(t, err)
	require.True(t, slices.ContainsFunc(audit, func(e api.AuditEntry) bool { return e.Route == "SSH" && e.Outcome == "refused" }))

	unknown, err := client.Config{Dir: t.TempDir()}.Key()
	require.NoError(t, err)
	_, err = relay.Client{Key: unknown}.Call(ctx, r.Spec.String(), found.ID)
	require.ErrorIs(t, err, relay.ErrRefused)
}

func TestReset_DoesNotBringBackRemovedAdmin(t *testing.T) {
	t.Parallel()
	anna, bob := identitytest.FromSeed(t, 1).ID().String(), identitytest.FromSeed(t, 2).ID().String()
	a := newTestAgent(t, "kiosk", loopbackConfig(testToken(t), "", 1)+"  relays: ["+relaytest.Start(t).Spec.String()+"]\n"+
		"  users: [{name: anna, role: admin, key: "+anna+"}, {name: bob, role: admin, key: "+bob+"}]\n")
	a.opts.OEMDir, a.opts.Slots = t.TempDir(), trialSlots{}
	a.start()
	root := a.client()
	defer root.Close()
	a.waitUntil("both are users", func() bool { return len(a.rescueFile().Users) == 2 })
	a.waitUntil("bob is removed", func() bool { return do(root, api.RemoveUser, bob) == nil })
	a.waitUntil("the rescue file says so", func() bool { return len(a.rescueFile().Removed) == 1 })
	a.stop()

	require.NoError(t, os.RemoveAll(a.opts.StateDir))
	a.start()
	a.waitUntil("the new site has anna", func() bool {
		isMember := a.member.Load() != nil
		_, hasAnna := a.LookupUser(roles.NodeID(anna))
		_, hasBob := a.LookupUser(roles.NodeID(bob))
		require.False(t, hasBob)
		return isMember && hasAnna
	})
}
