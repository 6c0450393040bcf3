package fleet

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/remote"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/token"
)

func newLaptop(t *testing.T) remote.Config {
	return remote.Config{Dir: t.TempDir(), SharedDir: t.TempDir()}
}

func openTestDirectory(t *testing.T, laptop remote.Config, files map[string]string) *Directory {
	for name, text := range files {
		path := filepath.Join(laptop.SitesDir(), name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	}
	dir, err := OpenDirectory(laptop, nil)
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
		"lists and scalars": {
			base: "{a: [1, 2], b: 1}", ring: "{a: [3], b: 2}", site: "b: 3",
			want: "{a: [3], b: 3}",
		},
		"null deletes":         {base: "{a: {x: 1, y: 1}, b: 1}", site: "{a: {x: null, z: ~}, b: ~}", want: "a: {y: 1}"},
		"no value is not null": {base: "a: {x: 1}", site: "a:\n#  x: 2\n", want: "a: {x: 1}"},
		"null for Helm": {
			base: "applications.values.c: {x: null}",
			want: "applications: {values: {c: {x: null}}}",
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
		"labels conflict by null": {region: "a: {x: 1}", ring: "a: null", err: "conflicts"},
		"the site decides":        {region: "a: {x: 1}", ring: "a: {x: 2}", site: "a: {x: 3}", want: "a: {x: 3}"},
		"relays change defaults": {
			base: "p2p.relays: [r]",
			want: "p2p: {relays: [r], disable_dht: true, join: approval}",
		},
		"but no settings": {
			base: "p2p.relays: [r]", site: "p2p: {dht_enabled: true, join: lan}",
			want: "p2p: {relays: [r], dht_enabled: true, join: lan}",
		},
		"denied key": {base: "p2p.users: [{key: " + denied + "}, {key: k}]", want: "p2p: {users: [{key: k}]}"},
		"duplicate":  {base: "p2p.dns: true\np2p: {dns: false}", err: "base.yaml:2:1: p2p: duplicate key"},
		"token":      {site: "p2p.network_token: x", err: "sites/shop.yaml:1:20: p2p.network_token: remove"},
		"not YAML":   {ring: "a: [", err: "labels/ring=0.yaml:1: not valid YAML"},
		"not a map":  {site: "- a", err: "must be a map"},
		"too large":  {site: "a: " + strings.Repeat("x", api.MaxRequestSize), err: "larger than"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := openTestDirectory(t, newLaptop(t), map[string]string{
				"base.yaml": c.base, "labels/example.com/region=de.yaml": c.region, "labels/ring=0.yaml": c.ring,
				"sites/shop.yaml": c.site, "labels/ring=1.yaml": "other: ring", DenyFile: denied + " # carol\r\n",
			})
			site := api.Site{Name: "shop", Labels: map[string]string{"ring": "0", "example.com/region": "de"}}
			desired, err := dir.Render(t.Context(), site, site)
			if c.err != "" {
				require.ErrorContains(t, err, c.err)
				return
			}
			require.NoError(t, err)
			require.YAMLEq(t, c.want, desired[0].Text)
			require.Equal(t, desired[0].Text, desired[1].Text)
			require.Equal(t, []string{"labels/ring=1.yaml"}, dir.Unused([]api.Site{site}))
		})
	}
}

func TestRender_DoesNotDependOnWhichFileSetsKey(t *testing.T) {
	render := func(base, site string) string {
		dir := openTestDirectory(t, newLaptop(t), map[string]string{"base.yaml": base, "sites/a.yaml": site})
		desired, err := dir.Render(t.Context(), api.Site{Name: "a"})
		require.NoError(t, err)
		return desired[0].Text
	}
	require.Equal(t, render("p2p: {b: 1}", "p2p: {a: 2}"), render("# comment\np2p:\n  a: 2\n", "p2p.b: 1"))
}

func TestDirectory_RejectsFilesThatWouldBeMisread(t *testing.T) {
	for name, want := range map[string]string{
		"base.yml": "must end in", DenyFile: "deny.txt:1", "base.sops.yaml": "not encrypted",
	} {
		laptop := newLaptop(t)
		require.NoError(t, os.WriteFile(filepath.Join(laptop.SitesDir(), name), []byte("a: secret"), 0o600))
		dir, err := OpenDirectory(laptop, nil)
		if err == nil {
			_, err = dir.Render(t.Context(), api.Site{Name: "a"})
		}
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), "a: secret")
	}
}

func TestOfflineToken_IsCurrentOrNewForRebuild(t *testing.T) {
	laptop := newLaptop(t)
	key, err := laptop.Key()
	require.NoError(t, err)
	dir := openTestDirectory(t, laptop, map[string]string{
		"base.yaml": "p2p.users: [{role: admin, key: " + key.ID().String() + "}]",
	})
	desired, err := dir.Render(t.Context(), api.Site{Version: api.SiteVersion, Name: "a"})
	require.NoError(t, err)
	first, err := token.Generate(token.Options{})
	require.NoError(t, err)
	require.NoError(t, dir.saveSite(desired[0], first))
	own, err := dir.OfflineToken(desired[0], true)
	require.NoError(t, err)
	require.Equal(t, first.Encode(), own.Encode())

	outsider := openTestDirectory(t, remote.Config{Dir: t.TempDir(), SharedDir: laptop.SharedDir}, nil)
	_, err = outsider.OfflineToken(desired[0], false)
	require.ErrorContains(t, err, "not encrypted to this machine's key")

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
		merged := mergeLevels([][]*tree.Node{{a, b}}, new(tree.Report))
		require.Equal(t, tree.Map, merged.Kind)
	})
}
