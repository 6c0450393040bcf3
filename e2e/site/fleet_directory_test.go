package site

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/lab"
)

// shopNodes are the machines of the shops. shop-a is in ring 0, and the others are in ring 1.
var shopNodes = map[string][]string{"shop-a": {"n1"}, "shop-b": {"n2", "n3"}, "shop-c": {"n4"}}

// shopFleet is a fleet whose directory has overlays and SOPS files. Its admins are anna and carol.
type shopFleet struct {
	*testFleet
	carolKey string
}

// startShops leaves the shops installed and accepted. The two machines of shop-b are on the lab's switch, so a
// firewall keeps the laptop from reaching them directly.
func startShops(t *testing.T) (*shopFleet, *publisher) {
	idle := newConfig(t)
	idle.NoK3s, idle.JoinOnly = true, true
	sops := findTool(t, sopsPackage)
	f := &shopFleet{testFleet: &testFleet{laptop: "n5"}}
	f.testSite = startSite(t, 5, idle, withoutK3sBinary, withImage(buildImage(t, "v1", nil)), func(o *siteOptions) {
		o.NAT = map[string]lab.NAT{"n1": lab.NATSymmetric, "n4": lab.NATSymmetric, "n5": lab.NATSymmetric}
		o.Binds["/usr/local/bin/sops"] = sops
	})
	relay, _ := f.startFleetRelay(f.laptop, "443")
	p, findKey := f.newPublisher(), regexp.MustCompile(`12D3Koo\w+`).FindString
	for _, protocol := range []string{"tcp", "udp"} {
		f.run(f.laptop, "iptables", "-A", "OUTPUT", "-p", protocol, "--dport", "4847", "-j", "DROP")
	}
	out, err := f.asCarol("login")
	require.NoError(t, err)
	f.carolKey = findKey(out)
	f.base = fmt.Sprintf(`k3s: {enabled: false}
cosign-key: [%q]
p2p:
  minimum_nodes: 1
  relays: [%s]
  users:
    - {name: anna, role: admin, key: %s}
    - {name: carol, role: admin, key: %s}
stages: {muster.check: [{commands: [test ! -e /run/broken]}]}
upgrade:
  ring_wait: 5s
  soak: 1s
  allow-insecure-registries: true
`, p.public, relay.Relay, findKey(f.muster(api.ExitOK, "", "login")), f.carolKey)
	f.write("base.yaml", f.base)

	f.git("init", "--initial-branch", "main")

	sopsKey, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	f.write("../../sops/age/keys.txt", sopsKey.String())
	encrypt := func(name, text string) {
		f.write(name, text)
		f.run(f.laptop, "sh", "-c", `sops encrypt --age "$1" --in-place "`+fleetDir+`/$0"`,
			name, sopsKey.Recipient().String())
	}
	f.write("labels/boxes=2.yaml", "p2p: {masters: 2, minimum_nodes: 2, witness: "+relay.Witness+"}\n")
	for shop := range shopNodes {
		encrypt("sites/"+shop+".sops.yaml", "applications.values.till: {password: secret-of-"+shop+"}\n")
	}
	f.setWindow("shop-a", -time.Hour, "UTC")
	f.setWindow("shop-b", 6*time.Hour, "Europe/Berlin")
	f.setWindow("shop-c", 12*time.Hour, "America/New_York")

	f.write(fleet.InventoryFile, "name,ring,boxes\nshop-a,0,1\nshop-b,1,2\nshop-c,1,1\n")
	f.muster(api.ExitOK, "", "fleet", "add")
	for shop, nodes := range shopNodes {
		require.NotContains(t, f.run(f.laptop, "muster", "fleet", "cloud-config", shop), "secret-of")
		for _, node := range nodes {
			f.flash(node, shop)
		}
	}
	f.accept("all")
	return f, p
}

// setWindow gives a shop a window of four hours, which opens at this offset from now.
func (f *shopFleet) setWindow(shop string, opens time.Duration, zone string) {
	location, err := time.LoadLocation(zone)
	require.NoError(f.t, err)
	at := time.Now().Add(opens).In(location)
	f.write("sites/"+shop+".yaml",
		fmt.Sprintf("upgrade.window: %s-%s %s\n", at.Format("15:04"), at.Add(4*time.Hour).Format("15:04"), zone))
}

func (f *shopFleet) asCarol(args ...string) (string, error) {
	script := `MUSTER_SITES="` + fleetDir + `" exec env XDG_CONFIG_HOME=/tmp/carol muster "$@"`
	return f.Exec(f.t.Context(), f.laptop, append([]string{"sh", "-c", script, "sh"}, args...)...)
}

func (f *shopFleet) git(args ...string) {
	script := `cd "` + fleetDir + `" && git -c user.name=anna -c user.email=anna@example.org "$@"`
	f.run(f.laptop, append([]string{"sh", "-c", script, "sh"}, args...)...)
}

// apply commits, runs `muster fleet apply`, and checks its exit code and the statuses of shop-a, shop-b and shop-c.
func (f *shopFleet) apply(code int, want ...fleet.Status) {
	f.t.Helper()
	f.git("add", ".")
	f.git("commit", "--allow-empty", "--message", "edit")
	out := f.muster(code, "", "fleet", "apply", "--yes", "-o", "json")
	require.NotContains(f.t, out, "secret-of")
	var sites []fleet.SitePlan
	require.NoError(f.t, json.Unmarshal([]byte(out), &sites))
	var got []fleet.Status
	for _, s := range sites {
		got = append(got, s.Status)
	}
	require.Equal(f.t, want, got)
}

func (f *shopFleet) boots(nodes ...string) (count int) {
	for _, node := range nodes {
		count += len(f.bootedSlots(node))
	}
	return count
}

// Each change is one edit and one command.
func TestLongFleetDirectory_ConvergesThreeShopsByRings(t *testing.T) {
	t.Parallel()
	const done, deferred, unreached = fleet.StatusDone, fleet.StatusDeferred, fleet.StatusUnreached
	f, p := startShops(t)
	publish := func(version string, files map[string]string) string {
		return "oci:" + p.repository + "@" + p.publish(buildImage(t, version, files), version, map[string]string{})
	}
	setRelease := func(release string) { f.write("base.yaml", f.base+"  release: "+release+"\n") }

	t.Log("The first apply brings the masters' secrets.")
	f.apply(api.ExitOK, done, done, done)
	f.waitSites("all", "all shops are healthy", isHealthy)
	require.Contains(t, f.muster(api.ExitOK, "", "--site", "shop-b", "config", "show"), "secret-of-shop-b")
	_, err := f.asCarol("--site", "shop-c", "token", "show")
	require.NoError(t, err)
	require.NoError(t, f.Kill(t.Context(), "n4"))

	t.Log("A new release goes by rings, and waits for each shop's window.")
	good, boots := publish("v2", nil), f.boots("n2", "n3")
	setRelease(good)
	f.apply(api.ExitTimeout, done, deferred, unreached)
	f.waitBooted("n1", "v2 from active")
	require.Equal(t, boots, f.boots("n2", "n3"), "shop-b is outside its window")
	f.setWindow("shop-b", -time.Hour, "Europe/Berlin")
	f.apply(api.ExitTimeout, done, done, unreached)
	f.waitBooted("n2", "v2 from active")
	f.waitBooted("n3", "v2 from active")

	t.Log("A bad release stops at ring 0, is not retried, and is undone by a revert.")
	boots = f.boots("n2", "n3")
	setRelease(publish("v3", map[string]string{"usr/bin/muster": crashingAgent(t)}))
	f.apply(api.ExitFailed, fleet.StatusFailed, fleet.StatusWaiting, unreached)
	boots += f.boots("n1")
	f.apply(api.ExitFailed, fleet.StatusFailed, fleet.StatusWaiting, unreached)
	require.Equal(t, boots, f.boots("n1", "n2", "n3"))
	setRelease(good)
	f.apply(api.ExitTimeout, done, done, unreached)

	t.Log("The checkout from before the revert changes nothing.")
	f.git("switch", "--force", "--detach", "HEAD~")
	f.apply(api.ExitRefused, fleet.StatusNewer, fleet.StatusNewer, unreached)
	f.waitSites("shop-a", "the refusal raises the alert", func(r fleet.Row) bool { return r.State == fleet.StateStalled })
	f.git("switch", "--force", "main")

	t.Log("A new signing key replaces the old one.")
	next, signedByOldKey := f.newPublisher(), publish("v4", nil)
	p.key, boots = next.key, f.boots("n1", "n2", "n3")
	_, digest, _ := strings.Cut(good, "@")
	p.sign(digest, map[string]string{}) // shop-c does not have it yet
	f.base = strings.Replace(f.base, fmt.Sprintf("%q", p.public), fmt.Sprintf("%q", next.public), 1)
	setRelease(good)
	f.apply(api.ExitTimeout, done, done, unreached)
	f.requireExit(api.ExitRefused, "n2", "muster", "os", "upgrade", "--stage", signedByOldKey)
	f.run("n2", "muster", "os", "upgrade", "--stage", publish("v5", nil))

	t.Log("A colleague leaves, and her key does not open the shop that was offline.")
	f.base = strings.Replace(f.base, "    - {name: carol, role: admin, key: "+f.carolKey+"}\n", "", 1)
	setRelease(good)
	f.apply(api.ExitTimeout, done, done, unreached)
	f.muster(api.ExitTimeout, "", "--sites", "all", "user", "remove", "carol", "--yes")
	denied := f.run(f.laptop, "sh", "-c", `cat "`+fleetDir+`/deny.txt"`)
	require.Contains(t, denied, f.carolKey)
	require.NoError(t, f.Start(t.Context(), "n4"))
	f.waitSites("shop-c", "the shop is back", isHealthy)
	boots += f.boots("n4")
	for shop := range shopNodes {
		_, err := f.asCarol("--site", shop, "token", "show")
		require.ErrorContains(t, err, fmt.Sprint("exit status ", api.ExitRefused), shop)
	}

	t.Log("The next run catches up with it.")
	f.apply(api.ExitTimeout, done, done, deferred)
	require.NotContains(t, f.muster(api.ExitOK, "", "--sites", "all", "user", "list"), f.carolKey)
	require.Equal(t, boots, f.boots("n1", "n2", "n3", "n4"), "no shop has rebooted for a key or a user")
}

func TestLongFleetRing_RemembersCheckThatFailedBetweenRuns(t *testing.T) {
	t.Parallel()
	const done, waiting = fleet.StatusDone, fleet.StatusWaiting
	f, _ := startShops(t)
	f.apply(api.ExitOK, done, done, done)
	f.waitSites("all", "all shops are healthy", isHealthy)
	f.write("base.yaml", strings.Replace(f.base, "ring_wait: 5s", "ring_wait: 12h\n  drain_timeout: 3m", 1))
	f.apply(api.ExitTimeout, done, waiting, waiting)
	f.run("n1", "touch", "/run/broken")

	t.Log("Meanwhile two masters lose each other, and the laptop uses the one with the witness's vote.")
	for _, rule := range []string{"INPUT -p tcp", "INPUT -p udp", "OUTPUT -p tcp", "OUTPUT -p udp"} {
		f.run("n2", "sh", "-c", "iptables -A "+rule+" --dport 4847 -j DROP")
	}
	f.eventually(shortTimeout, "one master knows that it has no quorum", func() error {
		for _, node := range shopNodes["shop-b"] {
			if strings.Contains(f.run(node, "muster", "status", "-o", "json"), string(condition.TypeQuorumLost)) {
				return nil
			}
		}
		return errors.New("both report quorum")
	})
	f.waitSites("shop-b", "the masters are apart", func(r fleet.Row) bool { return r.Summary.Ready == 1 && r.Summary.Quorum })
	for range 6 {
		f.muster(api.ExitOK, "", "--site", "shop-b", "site", "dns", "set", "till", "192.0.2.1")
	}

	f.eventually(readyTimeout, "the pilot records the failure", func() error {
		_, err := f.Exec(t.Context(), "n1", "sh", "-c", "muster config status -o json | grep regressions")
		return err
	})
	f.run("n1", "rm", "/run/broken")
	f.waitSites("shop-a", "the pilot has recovered", isHealthy)
	f.apply(api.ExitFailed, fleet.StatusWorse, waiting, waiting)
	f.waitSites("shop-c", "the change has stalled", func(r fleet.Row) bool { return r.State == fleet.StateStalled })
}
