package fleet

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
)

func newLaptop(t *testing.T) client.Config {
	return client.Config{Dir: t.TempDir(), SharedDir: t.TempDir()}
}

func writeFiles(t *testing.T, laptop client.Config, files map[string]string) {
	for name, text := range files {
		path := filepath.Join(laptop.SitesDir(), name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	}
}

func openTestDirectory(t *testing.T, laptop client.Config, files map[string]string) *Directory {
	writeFiles(t, laptop, files)
	dir, err := OpenDirectory(laptop)
	require.NoError(t, err)
	return dir
}

func TestRender_FollowsMergeRules(t *testing.T) {
	denied := identitytest.PeerID(t, 1).String()
	for name, c := range map[string]struct{ base, region, ring, site, want, err string }{
		"maps merge": {
			base: "a: {x: 1}", region: "a: {y: 2}", site: "a: {z: 3}",
			want: "a: {x: 1, y: 2, z: 3}",
		},
		"table of nodes": {
			base: "nodes: {till: {role: worker, labels: {example.com/a: b}}}", site: "nodes: {till: {serial: J8K}, nuc: {role: master}}",
			want: "nodes: {nuc: {role: master}, till: {role: worker, serial: J8K, labels: {example.com/a: b}}}",
		},
		"lists and scalars": {
			base: "{a: [1, 2], b: 1}", ring: "{a: [3], b: 2}", site: "b: 3",
			want: "{a: [1, 2, 3], b: 3}",
		},
		"steps of one stage": { // kairos#1341
			base: "stages.boot: [{name: firewall}]", region: "stages.boot: [{name: ntp}]", ring: "stages.boot: [{name: wifi}]",
			want: "stages: {boot: [{name: firewall}, {name: ntp}, {name: wifi}]}",
		},
		"flags": {
			base: "k3s.args: [--disable, traefik]", site: "k3s.args: [--disable, servicelb, --disable, traefik]",
			want: "k3s: {args: [--disable, traefik, --disable, servicelb]}",
		},
		"users":                         {base: "p2p.users: [{key: a}]", site: "p2p.users: [{key: b}]", want: "p2p: {users: [{key: a}, {key: b}]}"},
		"repeated command":              {base: "runcmd: [a, reload]", site: "runcmd: [b, reload]", want: "runcmd: [a, reload, b, reload]"},
		"login in two files":            {base: "users: [{name: a}]", site: "users: [{name: a}]", err: "also defined at base.yaml"},
		"keys for another file's login": {base: "users: [{name: a}]", site: "ssh_authorized_keys: [k]", err: "would also apply"},
		"null restores a default":       {base: "{a: [1], b: 1}", site: "{a: null, b: ~}", want: "{a: null, b: null}"},
		"ciphertext":                    {site: "applications.values.c:\n  x: " + sealed("x"), err: "sites/shop.yaml:2:6: this value is SOPS"},
		"encrypted relays":              {site: "sops: {}\np2p.relays:\n- " + sealed("x"), err: "must not be encrypted"},
		"encrypted users":               {site: "sops: {}\np2p.users:\n- key: " + sealed("x"), err: "must not be encrypted"},
		"endless key":                   {site: "p2p" + strings.Repeat(".a", 100) + ": 1", err: "unknown key"},
		"no value is not null":          {base: "a: {x: 1}", site: "a:\n#  x: 2\n", want: "a: {x: 1}"},
		"Helm's rules": { // rancher/fleet#264
			base: "applications.values.c: {cpu: 2, limits: {a: 1}, args: [-a], on: 1}",
			site: "applications.values.c: {cpu: null, limits: , args: [-b], 'on': 2}",
			want: "applications: {values: {c: {cpu: null, limits: null, args: [-b], 'true': 1, 'on': 2}}}",
		},
		"dotted keys": {base: "p2p: {vpn.port: 1}", site: "p2p.vpn: {port: 2}", want: "p2p: {vpn: {port: 2}}"},
		"dots in other keys": {
			base: "{k3s.env.A.B: c, stages: {boot.after: []}}",
			want: "{k3s: {env: {A.B: c}}, stages: {boot.after: []}}",
		},
		"Windows":      {base: "\ufeffa: |\r\n  x\r\n  y\r\n", want: `a: "x\ny\n"`},
		"labels agree": {region: "a: {x: [1], y: 1}", ring: "a: {x: [1]}", want: "a: {x: [1], y: 1}"},
		"labels conflict": {
			region: "a: {x: 1}", ring: "a: {x: 2}", site: "a: {y: 1}",
			err: "ring=0.yaml:1:8: a.x: conflicts with labels/example.com/region=de.yaml:1:8",
		},
		"labels conflict by null": {region: "a: [1]", ring: "a: null", err: "conflicts"},
		"the site decides":        {region: "a: {x: 1}", ring: "a: {x: 2}", site: "a: {x: 3}", want: "a: {x: 3}"},
		"relays change defaults": {
			base: "p2p.relays: [r]",
			want: "p2p: {relays: [r], disable_dht: true, join: approval}\nk3s: {pod_security: baseline}",
		},
		"but no settings": {
			base: "p2p.relays: [r]", site: "p2p: {dht_enabled: true, join: lan}\nk3s: {pod_security: privileged}",
			want: "p2p: {relays: [r], dht_enabled: true, join: lan}\nk3s: {pod_security: privileged}",
		},
		"denied key":  {base: "p2p.users: [{key: " + denied + "}, {key: k}]", want: "p2p: {users: [{key: k}]}"},
		"duplicate":   {base: "p2p.dns: true\np2p: {dns: false}", err: "base.yaml:2:7: p2p.dns: duplicate key"},
		"token":       {site: "p2p.network_token: x", err: "sites/shop.yaml:1:20: p2p.network_token: remove"},
		"not YAML":    {ring: "a: [", err: "labels/ring=0.yaml:1: not valid YAML"},
		"invalid key": {base: "p2p.dns: true", ring: "\np2p.mastrs: three", err: "labels/ring=0.yaml:2:1: p2p.mastrs: unknown key"},
		"invalid step": {
			base: "\nstages.boot: [{commands: x}]", site: "\nstages.boot: [{name: a}]",
			err: "base.yaml:2: stages.boot[0].commands: invalid value",
		},
		"invalid local key":    {site: "p2p.role: boss", err: "sites/shop.yaml:1:11: p2p.role"},
		"invalid image policy": {site: "upgrade.reboot: [1]", err: "decode block upgrade"},
		"not a map":            {site: "- a", err: "must be a map"},
		"too large":            {site: "a: " + strings.Repeat("x", api.MaxRequestSize), err: "larger than"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := openTestDirectory(t, newLaptop(t), map[string]string{
				"base.yaml": c.base, "labels/example.com/region=de.yaml": c.region, "labels/ring=0.yaml": c.ring,
				"sites/shop.yaml": c.site, "labels/ring=1.yaml": "other: ring", DenyFile: denied + " # carol\r\n",
				InventoryFile: "name,ring,example.com/region\nshop,0,de\nother,1,\n",
			})
			site := api.Site{Name: "shop"}
			if c.err != "" {
				_, err := dir.Render(t.Context(), site)
				require.ErrorContains(t, err, c.err)
				return
			}
			for range 2 { // merging must not change the files
				desired, err := dir.stored(site) // the values are placeholders, which Render would reject
				require.NoError(t, err)
				text, err := encode(desired.root)
				require.NoError(t, err)
				require.YAMLEq(t, c.want, string(text))
			}
		})
	}
}

func TestRender_DoesNotDependOnWhichFileSetsKey(t *testing.T) {
	render := func(base, site string) string {
		dir := openTestDirectory(t, newLaptop(t), map[string]string{InventoryFile: "name\na", "base.yaml": base, "sites/a.yaml": site})
		desired, err := dir.Render(t.Context(), api.Site{Name: "a"})
		require.NoError(t, err)
		return desired[0].Text + desired[0].Digest
	}
	require.Equal(t, render("p2p: {masters: 1}", "p2p: {dns: true}"), render("# comment\np2p:\n  dns: true\n", "p2p.masters: 1"))
}

// sealed returns ciphertext that the fake sops decrypts to "plain-" and the name.
func sealed(name string) string { return "ENC[AES256_GCM,data:" + name + ",type:str]" }

// See rancher/fleet#359.
func TestDirectory_RejectsFilesThatWouldBeMisread(t *testing.T) {
	const misnamed, unmatched, ignored = "looks like an overlay", "applies to no site", ""
	for name, want := range map[string]string{
		"base.yml": misnamed, "Base.yaml": misnamed, "shop.yaml": misnamed, "ring=0.yaml": misnamed,
		"sites/shop.yml": misnamed, "sites/shop.yaml.enc": misnamed, "site/shop.yaml": misnamed,
		"pins/shop.yaml": misnamed, "secrets.sops.yaml": misnamed,
		"sites/shop.enc.yaml": unmatched, "sites/de/shop.yaml": unmatched, "labels/ring=1.yaml": unmatched,
		"sites/a\n::error::b.yaml": "control character", DenyFile: "deny.txt:1", "base.sops.yaml": "not encrypted",
		"renovate.json": ignored, "mkdocs.yml": ignored, ".sops.yaml": ignored, "sites/README.md": ignored,
		"sites/shop.yaml~": ignored, "charts/shop.yaml": ignored,
	} {
		laptop := newLaptop(t)
		writeFiles(t, laptop, map[string]string{InventoryFile: "name,ring\nshop,0", "base.yaml": "", name: "a: secret"})
		sites, err := Select(laptop, All)
		require.NoError(t, err, "%s must not stop an urgent command", name)
		dir, err := OpenDirectory(laptop)
		if err == nil {
			_, err = dir.Render(t.Context(), sites...)
		}
		if want == ignored {
			require.NoError(t, err, name)
			continue
		}
		require.ErrorContains(t, err, want, name)
		require.NotContains(t, err.Error(), "a: secret")
	}
}

func TestOfflineToken_IsCurrentOrNewForRebuild(t *testing.T) {
	laptop := newLaptop(t)
	key, err := laptop.Key()
	require.NoError(t, err)
	dir := openTestDirectory(t, laptop, map[string]string{
		InventoryFile: "name\na",
		"base.yaml":   "p2p.users: [{name: anna, role: admin, key: " + key.ID().String() + "}]",
	})
	desired, err := dir.Render(t.Context(), api.Site{Version: api.SiteVersion, Name: "a"})
	require.NoError(t, err)
	first, err := dir.createToken(desired[0])
	require.NoError(t, err)
	own, err := dir.OfflineToken(desired[0], true)
	require.NoError(t, err)
	require.Equal(t, first.Encode(), own.Encode())

	outsider := openTestDirectory(t, client.Config{Dir: t.TempDir(), SharedDir: laptop.SharedDir}, nil)
	_, err = outsider.OfflineToken(desired[0], false)
	require.ErrorContains(t, err, "not encrypted to this machine's key")

	require.ErrorIs(t, outsider.Rename("a", "b"), secrets.ErrNotRecipient)

	// A pull request copies the record and its key to a site with other admins.
	record, err := dir.readToken("a")
	require.NoError(t, err)
	record.Site = "b"
	require.NoError(t, dir.writeRecord(tokenFile("b"), record))
	require.NoError(t, laptop.SaveSite(api.Site{Version: api.SiteVersion, Name: "b", Key: string(record.Key)}))
	_, err = dir.recordedToken("b")
	require.ErrorIs(t, err, secrets.ErrWrongLabel)

	require.NoError(t, laptop.SaveSite(api.Site{Version: api.SiteVersion, Name: "a", Key: "rotated"}))
	_, err = dir.OfflineToken(desired[0], false)
	require.ErrorIs(t, err, errTokenRotated)
	own, err = dir.OfflineToken(desired[0], true)
	require.NoError(t, err)
	require.NotEqual(t, first.Encode(), own.Encode())
	require.True(t, dir.hasToken(desired[0]))
}

func FuzzParseSource(f *testing.F) {
	f.Add([]byte("p2p.vpn: {port: 1}\na: [1]\n"), []byte("p2p: {vpn.port: null}\na: {b: ~}\n"))
	f.Fuzz(func(t *testing.T, first, second []byte) {
		a, errA := parseSource("a", first)
		b, errB := parseSource("b", second)
		if errA != nil || errB != nil {
			return
		}
		merged := config.MergeOverlays([][]*tree.Node{{a, b}}, new(tree.Report))
		require.Equal(t, tree.Map, merged.Kind)
		for _, change := range Diff(Desired{root: a}, Desired{root: merged}) {
			require.NotRegexp(t, `[[:cntrl:]]`, change.String())
		}
	})
}
