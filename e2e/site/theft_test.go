package site

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/lab"
)

// A thief takes one box of a two-box shop home, where it reaches the relay, and recovers the ledger on it. The laptop can
// even reach him directly. n1 is another shop.
func TestLongIncident_TheftCostsOneSite(t *testing.T) {
	t.Parallel()
	const genuine, stolen = "n2", "n3"
	ctx, idle := t.Context(), newConfig(t)
	idle.NoK3s, idle.JoinOnly = true, true
	f := &testFleet{laptop: "n4"}
	f.testSite = startSite(t, 4, idle, withK3sServers(2), func(o *siteOptions) {
		o.NAT = map[string]lab.NAT{"n1": lab.NATSymmetric, "n4": lab.NATSymmetric}
	})
	muster := func(code int, args string) string { t.Helper(); return f.muster(code, "", strings.Fields(args)...) }
	shell := func(script string) string { return f.run(f.laptop, "sh", "-ec", `cd "`+fleetDir+`"; `+script) }
	retry := func(node, args string) {
		f.waitOutput(formTimeout, "", node, strings.Fields("muster "+args)...)
	}
	relay, _ := f.startFleetRelay(f.laptop, "443")
	findKey := regexp.MustCompile(`12D3Koo\w+`).FindString
	base := fmt.Sprintf("upgrade: {ring_wait: off, soak: 1s}\np2p.relays: [%s]\np2p.users:\n- {name: anna, role: admin, key: %s}\n",
		relay.Relay, findKey(muster(api.ExitOK, "login")))
	ben := findKey(shell("XDG_CONFIG_HOME=/tmp/ben muster login"))
	setPassword := func(password string) {
		f.write("sites/shop.yaml", "p2p: {masters: 2, minimum_nodes: 2, witness: "+relay.Witness+"}\n"+
			"applications.values.till: {password: "+password+"}\n")
	}
	f.initGit()
	f.write("base.yaml", base+"- {name: ben, role: admin, key: "+ben+"}\n")
	f.write("sites/other.yaml", "k3s.enabled: false\np2p.minimum_nodes: 1\n")
	setPassword("before-theft")
	f.write(fleet.InventoryFile, "name,ring\nother,0\nshop,1\n")
	muster(api.ExitOK, "fleet add")
	for node, site := range map[string]string{"n1": "other", genuine: "shop", stolen: "shop"} {
		f.flash(node, site)
	}
	f.waitReady(readyTimeout, genuine, stolen)
	f.accept("all")
	f.waitSites("all", "both shops are healthy", isHealthy)
	muster(api.ExitOK, "fleet apply --yes --commit Open")
	f.waitOutput(formTimeout, "while the witness", genuine, "muster", "status")
	rows := f.rows()
	shell("cp -r . /tmp/stale")

	t.Log("The theft.")
	require.NoError(t, f.Kill(ctx, stolen))
	require.NoError(t, f.Partition(ctx, []string{genuine}, []string{stolen}))
	retry(genuine, "site dns set alone 10.0.0.1")
	require.NoError(t, f.Start(ctx, stolen))
	retry(stolen, "site recover --yes --lose-newer")
	retry(stolen, "node remove --yes --timeout 0 --lose-volumes "+api.UnknownVolumes+" "+rows[genuine].ID)
	f.run(stolen, "sh", "-c", `printf '#cloud-config\np2p: {no_such_key: 1}\n' >/oem/99_thief.yaml`)
	f.waitSites("shop", "the laptop shows a conflict", func(r fleet.Row) bool { return r.State == fleet.StateConflict })
	const pins = `grep -E '"(id|master|key|generation)"|relay1' pins/shop.json`
	assert.Equal(t, 20, strings.Count(shell(`for i in $(seq 20); do muster --site shop site dns list; done`), "10.0.0.1"))
	assert.Equal(t, shell("cd /tmp/stale; "+pins), shell(pins))
	muster(api.ExitRefused, "fleet accept shop --yes")
	muster(api.ExitRefused, "--site shop site dns set till 10.0.0.2")
	audit := func() string { return f.run(stolen, "muster", "logs", "audit", "-o", "json") }
	changesSent := strings.Count(audit(), api.ChangeConfig.Route)
	setPassword("during-conflict")
	f.write("base.yaml", base)
	muster(api.ExitTimeout, "fleet apply --yes --commit Edit")
	assert.NotContains(t, muster(api.ExitOK, "--sites all user list"), ben)
	otherShop := func() string {
		return shell("cat pins/other.json tokens/other.json") + f.run("n1", "muster", "site", "ledger", "configuration")
	}
	otherBefore := otherShop()

	t.Log("The revocation.")
	f.waitOutput(formTimeout, "etcd", genuine, "muster", "node", "remove", rows[stolen].ID, "--dry-run")
	names := []string{"shop-0042", "shop", "kiosk-1", rows[stolen].Hostname}
	advice := f.guide("fleet", "Revoke the stolen machines", names...).through("revoke")
	assert.Contains(t, advice, "applications.values.till.password in sites/shop.yaml")
	assert.Contains(t, advice, "CA keys")
	assert.Contains(t, shell("MUSTER_SITES=/tmp/stale muster --site shop site dns set till 10.0.0.2 2>&1 || true"), "git pull")

	t.Log("The new secret.")
	setPassword("after-theft")
	guide := f.guide("fleet", "Replace the secrets and the machines", names...)
	guide.through(spareFile)
	assert.Contains(t, f.run(genuine, "muster", "config", "show", "--raw"), "after-theft")
	assert.Equal(t, changesSent, strings.Count(audit(), api.ChangeConfig.Route))
	assert.NotContains(t, audit(), api.Revoke.Route)

	t.Log("The spare.")
	f.install(stolen, spareFile)
	require.NoError(t, f.Heal(ctx))
	f.waitSites("shop", "the spare has joined", func(r fleet.Row) bool {
		assert.NotEqual(t, fleet.StateConflict, r.State, r.Reason)
		return isHealthy(r) && r.Summary.Ready == 2
	})
	guide.finish()
	muster(api.ExitOK, "--site shop site dns remove alone") // it is drift
	f.waitSites("all", "nothing is left to do", fleet.Row.IsQuiet)
	assert.Equal(t, otherBefore, otherShop())
}

// A shop with two masters first loses its relay, which is also its witness. Then a burglar switches one machine off and
// takes the other, which wins the new witness's vote. He removes the real machine, and adds one of his own.
func TestLongIncident_LostRelayAndThiefWithQuorum(t *testing.T) {
	t.Parallel()
	const genuine, stolen = "n1", "n2"
	s, ctx := startIncident(t, 2, withK3sServers(2), withRealPods), t.Context()
	s.openShop("")
	s.deploy(genuine)
	s.waitFaultTolerance(genuine, eitherMayFail)
	rows := s.rows()

	t.Log("The relay.")
	oldVote, err := s.readTiebreaker(genuine)
	require.NoError(t, err)
	s.killRelay()
	s.waitState(fleet.StateUnknown)
	guide := s.guide("relays", "Replace a relay's server",
		"export r1", "export r443", "ssh root@r1.example muster relay install", "cat >/tmp/relay.json")
	guide.through("export")
	s.installRelay(binaries.muster, s.run(s.laptop, "cat", "/tmp/relay.json"), t.TempDir(), "443")
	guide.finish()
	s.eventually(incidentTimeout, "the new witness votes", func() error {
		vote, err := s.readTiebreaker(stolen)
		if err == nil && (!vote.IsAssigned() || vote.Incarnation == oldVote.Incarnation) {
			return fmt.Errorf("%+v", vote)
		}
		return errors.Join(err, s.checkTiebreaker(stolen))
	})

	t.Log("The theft.")
	asThief := func(args string) { s.waitOutput(incidentTimeout, "", stolen, strings.Fields("muster "+args)...) }
	s.run(s.laptop, "muster", "fleet", "cloud-config", incidentSite, "--out", "/tmp/thief.yaml") // as on the stolen disk
	require.NoError(t, s.Kill(ctx, genuine))
	asThief("node approve --lan 1")
	asThief("node remove --yes --timeout 2m --lose-volumes default/" + genuine + " " + rows[genuine].ID)
	added, err := s.AddMachines(ctx, lab.Machines{Count: 1, Config: []byte(s.run(s.laptop, "cat", "/tmp/thief.yaml"))})
	require.NoError(t, err)
	thieves := []string{stolen, added[0]}
	s.waitRows(incidentTimeout, "the thief has two masters", func(r lab.NodeStatus) bool { return r.Role.IsMaster() }, thieves...)
	require.NoError(t, s.Partition(ctx, []string{genuine}, thieves))
	require.NoError(t, s.Start(ctx, genuine))
	s.waitState(fleet.StateConflict)
	changesSent := func() (count int) {
		for _, name := range thieves {
			count += strings.Count(s.run(name, "muster", "logs", "audit", "-o", "json"), api.ChangeConfig.Route)
		}
		return count
	}
	before := changesSent()
	s.setPassword("too-early")
	s.muster(api.ExitTimeout, "", "fleet", "apply", "--yes", "--commit", "Too early")
	s.muster(api.ExitRefused, "", "fleet", "accept", incidentSite, "--yes")

	names := []string{"kiosk-1", rows[stolen].Hostname, "kiosk-2", rows[genuine].Hostname, "12D3KooW…", rows[stolen].ID}
	guide = s.guide("fleet", "Revoke the stolen machines", names...)
	guide.steps[0].fails = true
	assert.Contains(t, guide.through("revoke"), "site recover")
	s.guide("fleet", "If the thief has the quorum", names...).finish()
	s.setPassword(newPassword)
	guide = s.guide("fleet", "Replace the secrets and the machines", names...)
	guide.through(spareFile)
	assert.Equal(t, before, changesSent())

	require.NoError(t, s.Kill(ctx, thieves...))
	require.NoError(t, s.Heal(ctx))
	s.install(stolen, spareFile)
	s.waitHealthy()
	guide.finish()
	s.requireRecovered(genuine)
}
