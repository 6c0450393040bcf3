package site

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/lab"
)

// testFleet has one single-node site on each node except the last, which is the laptop. Each node is behind its own
// symmetric NAT, and nothing is forwarded. The first site uses an HTTP proxy.
type testFleet struct {
	*testSite
	laptop         string
	base           string
	killFirstRelay func()
	proxied        atomic.Int32
}

func startFleet(t *testing.T, sites int, kubernetes bool, change ...siteOption) *testFleet {
	idle := newConfig(t)
	idle.NoK3s, idle.JoinOnly = true, true
	f := &testFleet{laptop: fmt.Sprintf("n%d", sites+1)}
	network := func(o *siteOptions) {
		o.NodeEnv = map[string][]string{"n1": {"HTTPS_PROXY=http://switch.lab:3128"}}
		o.NAT = map[string]lab.NAT{}
		for i := range sites + 1 {
			o.NAT[fmt.Sprintf("n%d", i+1)] = lab.NATSymmetric
		}
	}
	f.testSite = startSite(t, sites+1, idle, append([]siteOption{network}, change...)...)
	f.serveProxy()
	first, kill := f.startFleetRelay(f.laptop, "443")
	second, _ := f.startFleetRelay(f.laptop, "8443")
	key := regexp.MustCompile(`12D3Koo\w+`).FindString(f.muster(api.ExitOK, "", "login"))
	f.killFirstRelay, f.base = kill, fmt.Sprintf(`#cloud-config
k3s: {enabled: %t}
upgrade: {ring_wait: off, soak: 1s}
p2p:
  disable_dht: true
  minimum_nodes: 1
  relays: [%s, %s]
  users: [{name: anna, role: admin, key: %s}]
`, kubernetes, first.Relay, second.Relay, key)
	csv := "name,region,ring\n"
	for i, name := range f.others(f.laptop) {
		csv += fmt.Sprintf("shop-%s,de,%d\n", name, i/2)
	}
	f.write("base.yaml", f.base)
	f.write(fleet.InventoryFile, csv)
	f.muster(api.ExitOK, "", "fleet", "add")
	for _, name := range f.others(f.laptop) {
		f.flash(name, "shop-"+name)
	}
	return f
}

// fleetDir is the laptop's default fleet directory, for a shell.
const fleetDir = "${XDG_CONFIG_HOME:-$HOME/.config}/muster/sites"

// write replaces a file in the fleet directory.
func (f *testFleet) write(name, text string) {
	f.t.Helper()
	f.run(f.laptop, "sh", "-ec", `file="`+fleetDir+`/$0"; mkdir -p "${file%/*}"; printf %s "$1" >"$file"`, name, text)
}

// flash installs a node as a new machine of a site.
func (f *testFleet) flash(name, site string) {
	f.installText(name, f.run(f.laptop, "sh", "-c", `muster fleet cloud-config "$0" 2>/dev/null`, site))
}

// install gives a node a cloud-config from the laptop, and an empty disk.
func (f *testFleet) install(name, file string) { f.installText(name, f.run(f.laptop, "cat", file)) }

func (f *testFleet) installText(name, text string) {
	require.NoError(f.t, f.Erase(f.t.Context(), name))
	require.NoError(f.t, f.Configure(f.t.Context(), name, []byte(strings.TrimSpace(text)+"\n")))
	require.NoError(f.t, f.Start(f.t.Context(), name))
}

// serveProxy serves CONNECT in the switch's network namespace.
func (f *testFleet) serveProxy() {
	listener, err := f.ListenSwitch(f.t.Context(), ":3128")
	require.NoError(f.t, err)
	address, err := f.SwitchAddr()
	require.NoError(f.t, err)
	path, err := f.SwitchNetNS()
	require.NoError(f.t, err)
	namespace, err := os.Open(path)
	require.NoError(f.t, err)
	server := &http.Server{ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		runtime.LockOSThread() // the thread ends with the connection's goroutine
		if unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET) != nil {
			panic(http.ErrAbortHandler)
		}
		upstream, err := net.Dial("tcp", net.JoinHostPort(address.String(), r.URL.Port()))
		if err != nil {
			panic(http.ErrAbortHandler)
		}
		defer upstream.Close()
		client, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer client.Close()
		f.proxied.Add(1)
		_, _ = io.WriteString(client, "HTTP/1.1 200 OK\r\n\r\n")
		go func() { _, _ = io.Copy(upstream, client); _ = upstream.Close() }()
		_, _ = io.Copy(client, upstream)
	})}
	go func() { _ = server.Serve(listener) }()
	f.t.Cleanup(func() { _, _ = server.Close(), namespace.Close() })
}

// muster runs a command on the laptop, checks its exit code, and returns its standard output.
func (f *testFleet) muster(code int, input string, args ...string) string {
	f.t.Helper()
	var stdout, stderr strings.Builder
	err := f.Run(f.t.Context(), f.laptop, lab.Command{
		Args: append([]string{"muster"}, args...), Stdin: strings.NewReader(input), Stdout: &stdout, Stderr: &stderr,
	})
	f.t.Logf("$ muster %s\n%s%s", strings.Join(args, " "), &stderr, &stdout)
	if code == api.ExitOK {
		require.NoError(f.t, err)
	} else {
		require.ErrorContains(f.t, err, fmt.Sprint("exit status ", code))
	}
	return stdout.String()
}

// waitSites waits until ok is true for each site that the selector selects.
func (f *testFleet) waitSites(selector, desc string, ok func(fleet.Row) bool) {
	f.t.Helper()
	f.eventually(2*readyTimeout, desc, func() error {
		out, err := f.Exec(f.t.Context(), f.laptop, "muster", "fleet", "--sites", selector, "-o", "json")
		var rows []fleet.Row
		if err != nil || json.Unmarshal([]byte(out), &rows) != nil {
			return fmt.Errorf("%q: %w", out, err)
		}
		for _, row := range rows {
			if !ok(row) {
				return fmt.Errorf("%+v", row)
			}
		}
		return nil
	})
	f.muster(api.ExitOK, "", "fleet")
}

// accept repeats `muster fleet accept` until it succeeds. A site is contested for as long as a relay lists a machine
// that does not respond, such as one that was just powered off.
func (f *testFleet) accept(selector string) {
	f.t.Helper()
	f.eventually(2*readyTimeout, selector+" is accepted", func() error {
		_, err := f.Exec(f.t.Context(), f.laptop, "muster", "fleet", "accept", selector, "--yes")
		return err
	})
}

func isHealthy(r fleet.Row) bool { return r.State == fleet.StateHealthy }

func TestFleet_IsManagedThroughRelays(t *testing.T) {
	t.Parallel()
	f := startFleet(t, 3, false, withoutK3sBinary, withImage(buildImage(t, "v1", nil)))
	next := buildImage(t, "v2", nil)
	f.waitSites("all", "all sites respond", func(r fleet.Row) bool { return r.State == fleet.StateUnconfirmed })
	f.muster(api.ExitRefused, f.base, "--site", "shop-n1", "config", "apply", "-", "--dry-run")
	factoryToken := f.run("n1", "muster", "token", "show")
	f.accept("region=de")
	require.False(t, factoryToken == f.run("n1", "muster", "token", "show"), "the factory token is replaced")
	f.waitSites("all", "all sites are healthy", isHealthy)
	require.Contains(t, f.muster(api.ExitOK, "", "--sites", "region=de", "nodes"), "==> shop-n3 <==")
	f.muster(api.ExitTimeout, "", "fleet", "diff") // no site knows the digest of its files yet
	f.write("labels/region=de.yaml", "upgrade.drain_timeout: 3m\n")
	f.muster(api.ExitOK, "", "fleet", "apply", "--yes")

	f.killFirstRelay()
	require.NoError(t, f.Kill(t.Context(), "n3"))
	changes := [][]string{{"rollout", "pause"}, {"rollout", "resume"}, {"token", "rotate", "--once", "factory"}}
	applyAll := func(code int) {
		withoutFirst := regexp.MustCompile(`relay1-\S+:443, `).ReplaceAllString(f.base, "")
		f.write("base.yaml", withoutFirst)
		f.muster(code, "", "fleet", "apply", "--yes")
		for _, args := range changes {
			f.muster(code, "", append(args, "--sites", "all", "--yes")...)
		}
	}
	applyAll(api.ExitTimeout)
	token := f.run("n1", "muster", "token", "show")
	require.NoError(t, f.Start(t.Context(), "n3"))
	f.waitSites("all", "the site is back", isHealthy)
	applyAll(api.ExitOK)
	f.muster(api.ExitOK, "", "--sites", "all", "rollout", "resume", "--yes")
	require.True(t, token == f.run("n1", "muster", "token", "show"), "no token is rotated twice")
	require.NotZero(t, f.proxied.Load())

	f.startRollout("n1", next)
	f.waitSites("shop-n1", "the rollout is done", func(r fleet.Row) bool { return r.IsQuiet() && r.Summary.Versions["v2"] == 1 })
	f.muster(api.ExitOK, "", "--sites", "shop-n1", "rollout", "status")

	// Only the directory has the dead site's rotated token.
	require.NoError(t, f.Wipe(t.Context(), "n2"))
	f.muster(api.ExitOK, "", "fleet", "cloud-config", "shop-n2", "--rebuild", "--out", "/tmp/rebuilt.yaml")
	f.install("n2", "/tmp/rebuilt.yaml")
	f.waitSites("shop-n2", "the reset is noticed", func(r fleet.Row) bool { return r.State == fleet.StateConflict })
	f.accept("shop-n2")
	f.muster(api.ExitOK, "", "fleet", "apply", "shop-n2", "--yes")
	f.muster(api.ExitOK, "", "fleet", "diff", "shop-n2,shop-n3")
	require.Regexp(t, `shop-n1 .*edited .*upgrade.release.*root`, f.muster(api.ExitRefused, "", "fleet", "apply", "--yes"))
	f.waitSites("all", "all sites are healthy", isHealthy)
}

// onLaptop runs a program on the laptop with a site's kubeconfig until it succeeds.
func (f *testFleet) onLaptop(site string, args ...string) {
	f.t.Helper()
	f.eventually(readyTimeout, fmt.Sprintf("%q in %s", args, site), func() error {
		out, err := f.Exec(f.t.Context(), f.laptop, append([]string{"env", "KUBECONFIG=/tmp/" + site}, args...)...)
		f.t.Logf("%s: $ %s\n%s%v", site, strings.Join(args, " "), out, err)
		return err
	})
}

// An admin's daily work, first with both relays and then with one.
func TestLongFleet_IsOperatedThroughEitherRelay(t *testing.T) {
	t.Parallel()
	f := startFleet(t, 3, true, withK3sServers(3), withHelm(t), withImage(buildImage(t, "v1", nil)))
	sites := []string{"shop-n1", "shop-n2", "shop-n3"}
	f.accept("all")
	f.waitSites("all", "all sites are healthy", isHealthy)
	f.run(f.laptop, "helm", "create", "/tmp/web")
	for _, site := range sites {
		f.run(f.laptop, "sh", "-c", `muster --site "$0" kubeconfig > "/tmp/$0"`, site)
	}

	operate := func(version string) {
		for _, site := range sites {
			f.onLaptop(site, "helm", "upgrade", "--install", "web", "/tmp/web", "--set", "image.tag="+version, "--wait")
			f.onLaptop(site, "sh", "-c", `kubectl get deployment web -o wide | grep ":$0"`, version)
		}

		labelled := strings.Replace(f.base, "enabled: true", "enabled: true, args: [--node-label=round="+version+"]", 1)
		f.write("base.yaml", labelled)
		f.muster(api.ExitOK, "", "fleet", "apply", "--yes", "--overwrite") // the last round's `rollout start`
		for _, site := range sites {
			f.onLaptop(site, "sh", "-c", `kubectl get nodes -l "round=$0" | grep -w Ready`, version)
		}

		root := strings.TrimPrefix(buildImage(t, version, nil), "dir:")
		image := root + ".tar"
		packed, err := exec.CommandContext(t.Context(), binaries.muster, "image", "pack", "--root", root, "--out", image).CombinedOutput()
		require.NoError(t, err, "%s", packed)
		for _, site := range sites[1:] {
			f.muster(api.ExitOK, "", "--site", site, "rollout", "start", image)
		}
		// A separate `rollout status --watch` would fail if the site's only node were already rebooting.
		f.muster(api.ExitOK, "", "--site", sites[0], "rollout", "start", image, "--wait")
		f.waitSites("all", "the rollouts are done", func(r fleet.Row) bool {
			return r.IsQuiet() && r.Summary.Versions[version] == 1
		})
	}
	operate("v2")
	f.killFirstRelay()
	operate("v3")
	require.NotZero(t, f.proxied.Load())
}
