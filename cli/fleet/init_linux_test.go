package fleet

import (
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/registry"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/internal/signingkey"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/relay/relaytest"
)

// newLaptop returns a laptop without keys or a fleet, in an empty working directory.
func newLaptop(t *testing.T) *simFleet {
	t.Chdir(t.TempDir())
	t.Setenv("XDG_CONFIG_HOME", filepath.Join(t.TempDir(), "config"))
	t.Setenv(client.SitesEnv, "")
	return &simFleet{t: t, relay: relaytest.Start(t)}
}

// init runs `muster fleet init`. The flags override the usual ones.
func (f *simFleet) init(code int, dir string, flags ...string) string {
	f.t.Helper()
	usual := []string{"--relay", f.relay.Listen, "--window=02:00-05:00", "--encryption=off", "--offline-keys=usb"}
	out := f.require(code, "", slices.Concat([]string{"fleet", "init", dir}, usual, flags)...).Stdout
	var err error
	f.laptop, err = client.DefaultConfig()
	require.NoError(f.t, err)
	return out
}

func TestFleetInit_RejectsBadChoicesAndWritesNothing(t *testing.T) {
	f := newLaptop(t)
	for _, flag := range []string{
		"--window=night", "--window=", "--encryption=", "--offline-keys=fleet/keys", "--relay=https://r.example/",
		"--relay=" + f.relay.Listen,
	} {
		f.init(api.ExitUsage, "fleet", flag)
	}
	f.init(api.ExitUsage, filepath.Dir(f.laptop.Dir))
	for _, dir := range []string{"fleet", "usb", f.laptop.Dir} {
		require.NoDirExists(t, dir)
	}
}

func TestFleetInit_ResumesButReplacesNothing(t *testing.T) {
	f := newLaptop(t)
	require.NotContains(t, f.init(api.ExitOK, "fleet"), client.SitesEnv)
	base := f.read("fleet/base.yaml")
	f.init(api.ExitUsage, "fleet")
	require.NoError(t, os.Remove("fleet/base.yaml")) // as after a power cut
	f.init(api.ExitOK, "fleet")
	require.Equal(t, base, f.read("fleet/base.yaml"))

	require.Contains(t, f.init(api.ExitOK, "second"), client.SitesEnv)
	require.Equal(t, "fleet", filepath.Base(f.laptop.SitesDir()))
}

func TestFleetInit_YieldsSitesThatTheOfflineAdminCanInstall(t *testing.T) {
	f := newLaptop(t)
	f.init(api.ExitOK, "fleet", "--encryption=on")
	f.relay.Install(f.exportRelay("r1"))
	for _, args := range []string{"a ring=0 boxes=1", "b boxes=2 ring=1", "c ring= boxes=4", "a ring=0 boxes=1"} {
		require.Empty(t, f.require(api.ExitOK, "", strings.Fields("fleet add "+args)...).Stderr)
	}
	f.write("sites/d.yaml", "p2p.masters: 4\n")
	for _, args := range []string{
		"a ring=1 boxes=1", "d ring=0", "d ring=0 ring=0", "d ring=0 boxes=two", "d ring=0,1 boxes=1", "d ring=0 boxes=4",
	} {
		f.require(api.ExitUsage, "", strings.Fields("fleet add "+args)...)
	}
	require.NoError(t, os.Remove("fleet/sites/d.yaml"))
	require.Equal(t, "name,ring,boxes\na,0,1\nb,1,2\nc,,4\n", f.read("fleet", fleet.InventoryFile))

	t.Setenv(client.SitesEnv, f.laptop.SitesDir())
	t.Setenv("XDG_CONFIG_HOME", filepath.Join(f.laptop.SitesDir(), "..", "usb"))
	f.exportRelay("r1")
	for site, want := range map[string]struct{ nodes, masters int }{"a": {1, 1}, "b": {2, 2}, "c": {4, 3}} {
		text := f.require(api.ExitOK, "", "fleet", "cloud-config", site).Stdout
		require.Contains(t, text, "COS_PERSISTENT")
		cfg, _, err := config.Parse(site, []byte(text), nil)
		require.NoError(t, err)
		require.True(t, cfg.P2P.PrivateAPI)
		require.Equal(t, want.nodes, cfg.P2P.MinimumNodes)
		require.Equal(t, want.masters, cfg.P2P.Masters())
		require.Equal(t, want.masters == 2, cfg.P2P.Witness != "")
	}
	require.NoError(t, os.WriteFile("disk.raw", nil, 0o600))
	failed := f.require(api.ExitUsage, "", strings.Fields("deploy flash disk.raw --out box.raw --config -")...)
	require.Contains(t, failed.Stderr, "standard input is empty")
}

// startPrivateRegistry returns the address of a registry whose user is anna, with the password x.
func startPrivateRegistry(t *testing.T) string {
	store := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if user, password, _ := r.BasicAuth(); user != "anna" || password != "x" {
			w.Header().Set("WWW-Authenticate", "Basic")
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		store.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

func TestBundlePack_ReleasesOnlyWhatTheFleetTrusts(t *testing.T) {
	f := newLaptop(t)
	f.init(api.ExitOK, "fleet")
	host := startPrivateRegistry(t)
	f.write("../bundle.yaml", "{version: v1, charts: [{name: a, namespace: b, manifests: a.yaml}]}")
	f.write("../a.yaml", "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}}")
	pack := func(code int, flags ...string) string {
		t.Helper()
		args := strings.Fields("bundle pack bundle.yaml --insecure --release --push " + host + "/shop")
		return f.require(code, "", append(args, flags...)...).Stdout
	}
	base := f.read("fleet/base.yaml")
	sign := "--sign=" + fleet.SigningKeyFile(f.laptop)
	_, err := signingkey.ReadOrCreate("other.key")
	require.NoError(t, err)

	require.Empty(t, pack(api.ExitFailed, sign))
	t.Setenv("DOCKER_AUTH_CONFIG", `{"auths": {"`+host+`": {"username": "anna", "password": "x"}}}`)
	pack(api.ExitFailed, sign, "--insecure=false")
	pack(api.ExitUsage, "--sign=a.yaml")
	pack(api.ExitUsage, "--push="+host+"/shop:v1")
	pack(api.ExitRefused)
	pack(api.ExitRefused, "--sign=other.key")
	require.Equal(t, base, f.read("fleet/base.yaml"))

	first := pack(api.ExitOK, sign)
	require.Regexp(t, "^"+host+`/shop:v1@sha256:\w{64}\n$`, first)
	require.Equal(t, base+"upgrade.release: "+first, f.read("fleet/base.yaml"))
	_, err = signingkey.ReadOrCreate("next.key")
	require.NoError(t, err)
	require.Equal(t, first, pack(api.ExitOK, "--sign=next.key"), "the fleet's signature stays")

	f.write("../a.yaml", "{apiVersion: v1, kind: ConfigMap, metadata: {name: b}}")
	pack(api.ExitRefused, sign)
	second := pack(api.ExitOK, sign, "--version=v2+1")
	require.Equal(t, base+"upgrade.release: "+second, f.read("fleet/base.yaml"))

	for before, after := range map[string]string{
		"upgrade: {release: 'os:1', soak: 1m} # why\n": "upgrade: {release: '" + strings.TrimSpace(second) + "', soak: 1m} # why\n",
		"upgrade:\n  soak: 1m":                         "upgrade:\n  soak: 1m\n  release: " + second,
	} {
		f.write("base.yaml", before)
		pack(api.ExitOK, "--version=v2+1")
		require.Equal(t, after, f.read("fleet/base.yaml"))
	}
	f.write("base.yaml", "{hostname: os, upgrade.release: os}")
	pack(api.ExitFailed, "--version=v2+1")
}

func TestFleetApply_CommitsOnlyTheFleetAndOnlyWhenConfirmed(t *testing.T) {
	f := newSimFleet(t, 1)
	m := f.startAll(1)[0]
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	git := func(args string) string {
		out, err := exec.Command("git", append([]string{"-C", f.laptop.SitesDir()}, strings.Fields(args)...)...).Output()
		require.NoError(t, err, args)
		return strings.TrimSpace(string(out))
	}
	f.write("tls.key", "secret")
	f.write("notes.md", "staged")
	for _, args := range []string{"init", "config user.name anna", "config user.email anna@example.org", "add notes.md"} {
		git(args)
	}
	f.write("sites/shop-0000.sops.yaml", "hostname: not-encrypted\n")
	f.require(api.ExitUsage, "", "fleet", "apply", "--commit=Open", "--yes")
	t.Chdir(f.laptop.SitesDir())
	require.NoError(t, os.Rename("sites/shop-0000.sops.yaml", "sites/shop-0000.yaml"))
	f.require(api.ExitOK, "", "fleet", "apply", "--commit=Open", "--dry-run")
	f.require(api.ExitUsage, "", "fleet", "apply", "--commit=Open")
	require.Empty(t, git("rev-list --all"))

	f.require(api.ExitOK, "", "fleet", "apply", "--commit=Open", "--yes")
	m.with(func() {
		require.Equal(t, git("rev-list HEAD -- base.yaml"), m.fleet.Source.Commit)
		require.False(t, m.fleet.Source.IsUncommitted)
	})
	git("rm sites/shop-0000.yaml")
	f.write("base.yaml", f.base+adminLine("bob", identitytest.PeerID(t, 1).String())) // so the run writes the token
	f.require(api.ExitTimeout, "", "fleet", "apply", "--commit=Change", "--yes")      // the fake site adds no user
	require.Equal(t, "A  notes.md\n?? tls.key", git("status --porcelain"))
}
