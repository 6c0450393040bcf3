package site

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/internal/systemtest"
)

const (
	incidentSite = "berlin"
	// incidentTimeout bounds each step. A relay lists a lost machine for two minutes.
	incidentTimeout = 3 * time.Minute
	// spareFile, on the laptop, is the cloud-config that a guide has flashed.
	spareFile = "/tmp/spare.yaml"
	// newPassword is the change that a site must take after its incident.
	newPassword = "after-the-incident"
)

// guideReader runs the commands of one section of a guide on a laptop. The test acts between them.
type guideReader struct {
	fleet *testFleet
	steps []guideStep
}

// guide opens a section. names has pairs of a text in its commands and the replacement.
func (f *testFleet) guide(page, heading string, names ...string) *guideReader {
	f.t.Helper()
	inLab := strings.NewReplacer(slices.Concat(names, []string{
		"shop-0042", incidentSite,
		"sudo muster deploy flash muster-os-amd64.raw.zst --to /dev/sdX --config", "cat >" + spareFile,
	})...)
	g := &guideReader{fleet: f}
	for _, step := range readPage(f.t, "guides/"+page) {
		if step.heading == heading {
			step.command = inLab.Replace(step.command)
			g.steps = append(g.steps, step)
		}
	}
	require.NotEmpty(f.t, g.steps, "%s has no commands under %q", page, heading)
	return g
}

// through runs the commands up to and including the next one that contains text, and returns the output of that one.
func (g *guideReader) through(text string) string {
	for {
		require.NotEmpty(g.fleet.t, g.steps, "the guide lacks %q", text)
		step := g.steps[0]
		g.steps = g.steps[1:]
		if out := g.run(step); strings.Contains(step.command, text) {
			return out
		}
	}
}

func (g *guideReader) finish() {
	for _, step := range g.steps {
		g.run(step)
	}
}

func (g *guideReader) run(step guideStep) string {
	t, start := g.fleet.t, time.Now()
	for {
		out, err := g.fleet.runStep(g.fleet.laptop, step)
		t.Logf("%s $ %s%s", time.Now().Format(time.TimeOnly), step.command, out)
		if (err != nil) == step.fails && strings.Contains(out, step.until) {
			assert.Empty(t, step.missingWords(out), "the guide shows other output for %s", step.command)
			return out
		}
		require.True(t, step.repeats && time.Since(start) < incidentTimeout, "%s%v", step.command, err)
		hold(t, 5*time.Second)
	}
}

// initGit makes the fleet directory a repository, for `muster fleet apply --commit`.
func (f *testFleet) initGit() {
	f.run(f.laptop, "sh", "-ec", `cd "`+fleetDir+`"; git init; git config user.name anna; git config user.email anna@example.org`)
}

// incident is one site on Muster's OS, and the laptop of its admin anna.
type incident struct {
	*testFleet
	machines []string
	// setPassword writes the site's file, with a value that only masters can read.
	setPassword func(string)
	killRelay   func()
	// withData are the machines on which the application has a volume.
	withData []string
}

// startIncident leaves the machines powered off. Continue with openShop or openSingleSite.
func startIncident(t *testing.T, machines int, options ...siteOption) *incident {
	systemtest.Needs(t, "ssh")
	idle := newConfig(t)
	idle.NoK3s, idle.JoinOnly = true, true
	s := &incident{testFleet: &testFleet{laptop: fmt.Sprint("n", machines+1)}}
	s.testSite = startSite(t, machines+1, idle, append(options, withImage(buildImage(t, "v1", nil)))...)
	s.machines = s.others(s.laptop)
	require.NoError(t, s.Kill(t.Context(), s.machines...))
	key := regexp.MustCompile(`12D3Koo\w+`).FindString(s.run(s.laptop, "muster", "login"))
	s.base = "#cloud-config\nupgrade.soak: 1s\np2p.users: [{name: anna, role: admin, key: " + key + "}]\n"
	return s
}

const passwordSetting = "applications.values.till: {password: %s}\n"

// openShop installs the site as part of a fleet. The laptop reaches it only through a relay.
func (s *incident) openShop(settings string) {
	var relay relayLines
	relay, s.killRelay = s.startFleetRelay(s.laptop, "443")
	s.run(s.laptop, "sh", "-ec", `for tables in iptables ip6tables; do for protocol in tcp udp; do
		$tables -A OUTPUT -p $protocol --dport 4847 -j DROP; done; done`)
	s.initGit()
	s.write("base.yaml", s.base+"upgrade.ring_wait: off\np2p.private_api: true\np2p.relays: ["+relay.Relay+"]\n"+settings)
	s.setPassword = func(password string) { s.write("sites/"+incidentSite+".yaml", fmt.Sprintf(passwordSetting, password)) }
	s.write(fleet.InventoryFile, fmt.Sprintf("name,boxes\n%s,%d\n", incidentSite, len(s.machines)))
	s.muster(api.ExitOK, "", "fleet", "add")
	s.setPassword("first")
	for _, name := range s.machines {
		s.flash(name, incidentSite)
	}
	s.waitReady(readyTimeout, s.machines...)
	s.accept(incidentSite)
	s.muster(api.ExitOK, "", "fleet", "apply", "--yes", "--commit", "Open")
}

// openSingleSite installs a site with one master from the laptop's site.yaml, and logs in over the LAN.
func (s *incident) openSingleSite() {
	s.base += fmt.Sprintf("k3s.enabled: true\np2p.disable_dht: true\np2p.minimum_nodes: %d\np2p.network_token: %s\n",
		len(s.machines), newConfig(s.t).Token)
	s.setPassword = func(password string) {
		s.runWithStdin(s.laptop, s.base+fmt.Sprintf(passwordSetting, password), "sh", "-c", "cat >/root/site.yaml")
	}
	s.setPassword("first")
	for _, name := range s.machines {
		s.install(name, "/root/site.yaml")
	}
	s.waitReady(readyTimeout, s.machines...)
	s.muster(api.ExitOK, "", "login", "/root/site.yaml", "--name", incidentSite, "--yes")
}

// salesVolume is where K3s's local-path provisioner would put a volume.
const salesVolume = "/var/lib/rancher/k3s/storage/sales"

// salesApplication takes a name for its objects, and the node that has its volume.
const salesApplication = `
apiVersion: v1
kind: PersistentVolume
metadata: {name: %[1]s}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Mi}
  claimRef: {namespace: default, name: %[1]s}
  hostPath: {path: ` + salesVolume + `}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [%[2]s]}]}]}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: %[1]s}
spec: {storageClassName: "", accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: %[1]s}
spec:
  selector: {matchLabels: {app: %[1]s}}
  template:
    metadata: {labels: {app: %[1]s}}
    spec:
      containers: [{name: main, image: "muster.test/pod:1", args: [serve], volumeMounts: [{name: data, mountPath: /sales}]}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: %[1]s}}]
`

// deploy starts an application on each of the machines, with a sale in its local volume.
func (s *incident) deploy(machines ...string) {
	s.withData = machines
	for _, name := range machines {
		s.run(name, "sh", "-ec", `mkdir -p $0; echo sold >$0/1; sync -f $0`, salesVolume)
		require.NoError(s.t, s.apply(fmt.Sprintf(salesApplication, name, s.rows()[name].Hostname)))
	}
	s.waitForSales()
}

// waitForSales waits until the laptop's kubectl sees each application ready, and its container sees the sale.
func (s *incident) waitForSales() {
	for _, name := range s.withData {
		s.waitOutput(incidentTimeout, "sold", name, "sh", "-c", "cat /proc/[0-9]*/root/sales/1")
		s.waitOutput(incidentTimeout, "1/1", s.laptop, "sh", "-ec",
			`muster --site $0 kubeconfig >/tmp/kubeconfig; kubectl --kubeconfig /tmp/kubeconfig get deployment $1`, incidentSite, name)
	}
}

func (s *incident) waitState(state fleet.State) {
	s.waitSites(incidentSite, "the site is "+string(state), func(r fleet.Row) bool { return r.State == state })
}

// waitHealthy waits until the site is healthy, and has as many nodes as at first.
func (s *incident) waitHealthy() {
	s.waitReady(readyTimeout, s.machines...)
	s.waitSites(incidentSite, "the site is healthy", func(r fleet.Row) bool { return isHealthy(r) && r.Summary.Ready == len(s.machines) })
}

// requireRecovered checks that the site has its data and the new password, and that nothing is left to do.
func (s *incident) requireRecovered(master string) {
	assert.Contains(s.t, s.run(master, "muster", "config", "show", "--raw"), newPassword)
	s.waitForSales()
	s.waitSites(incidentSite, "nothing is left to do", fleet.Row.IsQuiet)
}
