package config

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/tree"
)

// write creates files in a new directory and returns its path.
func write(t *testing.T, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	for name, content := range files {
		path := filepath.Join(dir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
	}
	return dir
}

func load(t *testing.T, src Sources) (*Config, []Warning) {
	t.Helper()
	src.CheckToken = checkTestToken
	c, warnings, err := Load(t.Context(), src)
	require.NoError(t, err)
	return c, warnings
}

func TestLoad_ReturnsDefaultsWithoutFiles(t *testing.T) {
	c, warnings := load(t, Sources{Dirs: []string{"/nonexistent"}})
	require.Empty(t, warnings)
	require.Equal(t, 2, c.P2P.MinimumNodes)
	require.Equal(t, "kairos", c.P2P.NetworkID)
	require.Equal(t, 15*time.Minute, c.P2P.ReplaceAfter)
	require.Equal(t, 10*time.Minute, c.Upgrade.HealthDeadline)
	require.Equal(t, 2, c.Upgrade.Tries)
	require.Equal(t, 1, c.P2P.Masters())
	require.True(t, c.P2P.VPN.Create && c.P2P.VPN.Use && c.P2P.Auto.Enable)
	require.False(t, c.K3s.Enabled || c.KubeVIP.Enable || c.P2P.Auto.HA.Enable)
}

func TestDocumentedDefaults_MatchLoadedValues(t *testing.T) {
	c, _ := load(t, Sources{})
	for _, f := range musterFields {
		switch at := f.target(c).(type) {
		case *bool:
			if f.Default == "true" || f.Default == "false" {
				require.Equal(t, f.Default, fmt.Sprint(*at), f.Key)
			}
		case *int:
			require.Equal(t, f.Default, fmt.Sprint(*at), f.Key)
		case *time.Duration:
			require.Equal(t, f.Default, condition.FormatExactDuration(*at), f.Key)
		case *string:
			if f.Key != "p2p.role" && *at != "" {
				require.Equal(t, f.Default, *at, f.Key)
			}
		}
		require.NotEmpty(t, f.Description, f.Key)
	}
}

func TestLoad_AcceptsTokenOnlyConfiguration(t *testing.T) {
	dir := write(t, map[string]string{"90_custom.yaml": "#cloud-config\np2p:\n  network_token: b3RwOg\n"})
	c, warnings := load(t, Sources{Dirs: []string{dir}})
	require.Empty(t, warnings)
	require.True(t, c.K3s.Enabled)
	require.Equal(t, "b3RwOg", c.P2P.NetworkToken.Reveal())
}

func TestLoad_DerivesImpliedValues(t *testing.T) {
	for name, c := range map[string]struct {
		input string
		check func(*Config) bool
	}{
		"master_nodes implies HA": {
			"p2p.auto.ha.master_nodes: 4", func(c *Config) bool { return c.P2P.Auto.HA.Enable && c.P2P.Masters() == 5 },
		},
		"HA means two more": {
			"p2p.auto.ha.enable: true", func(c *Config) bool { return c.P2P.Masters() == 3 },
		},
		"HA off is one master": {
			"p2p.auto.ha: {enable: false, master_nodes: 2}", func(c *Config) bool { return c.P2P.Masters() == 1 },
		},
		"HA with none more": {
			"p2p.auto.ha.master_nodes: 0", func(c *Config) bool { return c.P2P.Auto.HA.Enable && c.P2P.Masters() == 1 },
		},
		"no VPN, none used": {"p2p.vpn.create: false", func(c *Config) bool { return !c.P2P.VPN.Use }},
		"VPN beside the LAN": {
			"p2p.vpn.use: false", func(c *Config) bool { return c.P2P.VPN.Create && !c.P2P.VPN.Use },
		},
		"an address alone is wanted": {
			"kubevip.eip: 10.0.0.9", func(c *Config) bool { return c.KubeVIP.Enable && c.KubeVIP.EIP.IsValid() },
		},
		"and not one that is switched off": {
			"kubevip: {eip: 10.0.0.9, enable: false}", func(c *Config) bool { return !c.KubeVIP.EIP.IsValid() },
		},
		"no K3s though there is a token": {
			"p2p.network_token: b3RwOg\nk3s.enabled: false", func(c *Config) bool { return !c.K3s.Enabled },
		},
		"auto is no static role":    {"p2p.role: auto", func(c *Config) bool { return c.P2P.Role == "" }},
		"none is no static role":    {"p2p.role: none", func(c *Config) bool { return c.P2P.Role == "" }},
		"control-plane is master":   {"p2p.role: control-plane", func(c *Config) bool { return c.P2P.Role == "master" }},
		"server is master":          {"p2p.role: server", func(c *Config) bool { return c.P2P.Role == "master" }},
		"nothing is no static role": {"p2p.role:", func(c *Config) bool { return c.P2P.Role == "" }},
		"go-log's levels above error": {
			"p2p.loglevel: fatal", func(c *Config) bool { return c.P2P.LogLevel == "error" },
		},
		"a static role": {
			"p2p.role: worker", func(c *Config) bool { return c.P2P.Role == "worker" },
		},
		"white space around a token": {
			"p2p.network_token: |\n  b3RwOg", func(c *Config) bool { return c.P2P.NetworkToken == "b3RwOg" },
		},
		"checksums compare in lower case": {
			"k3s.url: http://h/k3s\nk3s.sha256: " + strings.Repeat("AB", 32),
			func(c *Config) bool { return c.K3s.SHA256 == strings.Repeat("ab", 32) },
		},
		"numbers and switches as argument": {
			"k3s.args: [--v, 2, true]", func(c *Config) bool { return strings.Join(c.K3s.Args, " ") == "--v 2 true" },
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := write(t, map[string]string{"c.yaml": "#cloud-config\n" + c.input + "\n"})
			got, _ := load(t, Sources{Dirs: []string{dir}})
			require.True(t, c.check(got))
		})
	}
}

func TestLoad_PrefersLaterSourcesAndTracksOrigins(t *testing.T) {
	weak := write(t, map[string]string{
		"10_a.yaml":            "#cloud-config\np2p:\n  network_token: b3RwOg\n  minimum_nodes: 3\nk3s:\n  args: [--disable=traefik]\n  env: {A: 1, B: 1}\n",
		"95_userdata/user.yml": "#node-config\np2p: {minimum_nodes: 4, dns: true}\nk3s: {args: [--disable=traefik, --v=2], env: {B: 2}}\n",
	})
	strong := write(t, map[string]string{
		"a.yaml": "#kairos-config\np2p.dns: false\nstages:\n  boot:\n  - name: two\nusers: [{name: b}]\n",
	})
	more := write(t, map[string]string{
		"b.yaml":  "#cloud-config\nstages:\n  boot:\n  - name: three\n",
		"cmdline": "console=ttyS0 rd.neednet=1 p2p.network_id=\"edge\" p2p.vpn.use=false k3s.env.C=3 kairos.config=hostname=box\n",
	})
	c, warnings := load(t,
		Sources{Dirs: []string{weak, strong}, Files: []string{more + "/b.yaml"}, Cmdline: more + "/cmdline"})
	require.Empty(t, warnings)
	require.Equal(t, 4, c.P2P.MinimumNodes)
	require.False(t, c.P2P.DNS)
	require.Equal(t, "edge", c.P2P.NetworkID)
	require.Equal(t, "box", c.Hostname)
	require.Equal(t, Args{"--disable=traefik", "--v=2"}, c.K3s.Args)
	require.Equal(t, Env{"A": "1", "B": "2", "C": "3"}, c.K3s.Env)
	var steps map[string][]struct{ Name string }
	found, err := c.Block("stages", &steps)
	require.NoError(t, err)
	require.True(t, found)
	require.Equal(t, "[{two} {three}]", fmt.Sprint(steps["boot"]))
	found, err = c.Block("install", &steps)
	require.NoError(t, err)
	require.False(t, found)
	require.Equal(t, []string{"stages", "users"}, c.ForeignBlocks())

	require.Equal(t, weak+"/10_a.yaml:3:18", c.Origin("p2p.network_token").String())
	require.Equal(t, weak+"/95_userdata/user.yml:2:22", c.Origin("p2p.minimum_nodes").String())
	require.Equal(t, strong+"/a.yaml:2:10", c.Origin("p2p.dns").String())
	require.Equal(t, more+"/cmdline:1:28", c.Origin("p2p.network_id").String())
	require.Equal(t, weak+"/10_a.yaml:7:12", c.Origin("k3s.env.A").String())
	require.Equal(t, "default", c.Origin("p2p.replace_after").String())

	shown := string(c.Redacted())
	for file, name := range map[string]string{weak: "/weak", strong: "/strong", more: "/more"} {
		shown = strings.ReplaceAll(shown, file, name)
	}
	golden(t, "testdata/show.yaml", shown)
}

func TestRedacted_IsValidConfiguration(t *testing.T) {
	files, err := filepath.Glob("testdata/accepted/*.yaml")
	require.NoError(t, err)
	for _, file := range files {
		c, _ := load(t, Sources{Files: []string{file}})
		require.NotContains(t, string(c.Redacted()), "b3Rw")
		_, _, err := Parse("shown", c.Redacted(), nil)
		require.NoError(t, err, string(c.Redacted()))
		asJSON, err := json.Marshal(c)
		require.NoError(t, err)
		require.NotContains(t, string(asJSON), "b3Rw")
		require.Contains(t, string(asJSON), `"settings":[{"key":"hostname"`)
	}
}

func TestLoad_SkipsNonConfigurationFiles(t *testing.T) {
	dir := write(t, map[string]string{
		"a.yaml":       "p2p:\n  dns: true\n",
		"yip.yaml":     "name: mine\nstages: {boot: [{name: mine}]}\n",
		"b.conf":       "#cloud-config\np2p.dns: true\n",
		"grubenv":      "# GRUB Environment Block\n",
		".hidden.yaml": "#cloud-config\nunknown: [\n",
		".git/c.yaml":  "#cloud-config\nunknown: [\n",
		"d/e/f.yaml":   "#cloud-config\nhostname: deep\n",
	})
	require.NoError(t, os.Mkdir(filepath.Join(dir, "z_folder.yaml"), 0o755))
	require.NoError(t, os.Symlink("nowhere", filepath.Join(dir, "g.yaml")))
	c, warnings := load(t, Sources{Dirs: []string{dir}})
	require.False(t, c.P2P.DNS)
	require.Equal(t, "deep", c.Hostname)
	stages, err := c.Stages().List()
	require.NoError(t, err)
	require.Equal(t, []stagespec.StageSummary{{Stage: "boot", Steps: []string{"mine"}}}, stages,
		"yip's own files need no header, and have stages only")
	require.Equal(t, []string{
		dir + "/a.yaml: file ignored: the first line must be #cloud-config",
		dir + "/b.conf: file ignored: its name does not end in .yaml or .yml",
	}, []string{warnings[0].String(), warnings[1].String()})
	require.Len(t, warnings, 2)
}

func TestLoad_ReportsErrorInOverriddenValue(t *testing.T) {
	dir := write(t, map[string]string{
		"a.yaml": "#cloud-config\np2p:\n  minimum_nodes: many\nstages:\n  boot: 3\n",
		"b.yaml": "#cloud-config\np2p:\n  minimum_nodes: 3\nstages: {}\n",
	})
	_, _, err := Load(t.Context(), Sources{Dirs: []string{dir}})
	require.EqualError(t, err, dir+"/a.yaml:3:18: p2p.minimum_nodes: must be an integer, got a string\n"+
		dir+"/a.yaml:5: stages.boot: invalid value in step: must be a list, got an integer")
}

func TestLoad_AppliesCrossKeyRulesAcrossFiles(t *testing.T) {
	dir := write(t, map[string]string{
		"a.yaml": "#cloud-config\nk3s:\n  url: https://example.com/k3s\n",
		"b.yaml": "#cloud-config\nk3s:\n  sha256: " + strings.Repeat("a", 64) + "\n",
		"c.yaml": "#cloud-config\np2p:\n  join_only: true\n",
		"d.yaml": "#cloud-config\np2p:\n  minimum_nodes: 1\n",
	})
	_, _, err := Load(t.Context(), Sources{Files: []string{dir + "/a.yaml", dir + "/b.yaml"}})
	require.NoError(t, err)
	_, _, err = Load(t.Context(), Sources{Files: []string{dir + "/a.yaml"}})
	require.ErrorContains(t, err, "k3s.url: requires k3s.sha256")
	_, _, err = Load(t.Context(), Sources{Dirs: []string{dir}})
	require.ErrorContains(t, err, dir+"/c.yaml:3:14: p2p.join_only: contradicts")
}

func TestLoad_FailsIfNamedFileIsMissing(t *testing.T) {
	_, _, err := Load(t.Context(), Sources{Files: []string{"/nonexistent.yaml"}})
	require.ErrorIs(t, err, fs.ErrNotExist)
}

func TestLoad_ParsesKernelCommandLine(t *testing.T) {
	for line, want := range map[string]string{
		"quiet p2p.dns=true ro":                             "p2p.dns=true",
		"p2p.minimum_nodes=3":                               "p2p.minimum_nodes=3",
		`k3s.args[0]=--disable=traefik k3s.args[1]="--v 2"`: "k3s.args=[--disable=traefik --v 2]",
		"kairos.config=p2p.auto.ha.master_nodes=2":          "p2p.auto.ha.master_nodes=2",
		"kairos.config_url=http://h/x":                      "config_url=http://h/x",
		"cos.setup=http://h/x":                              "config_url=http://h/x",
		"config_url=http://u:p@h/x?t=1":                     "config_url=http://h/x",
		"p2p.network_id=:{":                                 "c:1:1: p2p.network_id: must be 1 to 63 letters, digits, dots, hyphens and underscores, and start and end with a letter or digit, not \":{\"",
		"ro p2p.dsn=true":                                   "c:1:4: p2p.dsn: unknown key; did you mean dns?",
		"p2p.dns":                                           "c:1:1: p2p.dns: missing value; use KEY=VALUE",
		"p2p.dns=true p2p.dns=false":                        "c:1:14: p2p.dns: conflicts with the parameter in column 1",
		"p2p.dns=true p2p.dns.x=false":                      "c:1:14: p2p.dns.x: conflicts with the parameter in column 1",
		"k3s.args[0]=a k3s.args[7]=b":                       "c:1:15: k3s.args…: conflicts with the parameter in column 1",
		"p2p.replace_after=1m p2p.network_token=x":          "c:1:22: p2p.network_token: the checksum is wrong",
	} {
		dir := write(t, map[string]string{"cmdline": line + "\n"})
		c, _, err := Load(t.Context(), Sources{Cmdline: dir + "/cmdline", CheckToken: checkTestToken})
		if err != nil {
			require.Equal(t, want, strings.ReplaceAll(err.Error(), dir+"/cmdline", "c"), line)
			continue
		}
		var got []string
		for _, s := range c.Settings() {
			if !s.Origin.IsDefault() {
				got = append(got, fmt.Sprintf("%s=%v", s.Key, s.Value))
			}
		}
		require.Equal(t, want, strings.Join(got, " "), line)
	}
}

func TestLoad_KeepsStagesFromKernelCommandLine(t *testing.T) {
	dir := write(t, map[string]string{
		"cmdline": "stages.boot[0].authorized_keys.root[0]=github:user stages.boot[0].name=keys",
	})
	c, _ := load(t, Sources{Cmdline: dir + "/cmdline"})
	var got any
	_, err := c.Block("stages", &got)
	require.NoError(t, err)
	require.Equal(t, "map[boot:[map[authorized_keys:map[root:[github:user]] name:keys]]]", fmt.Sprint(got))
}

func TestLoad_DeduplicatesK3sArguments(t *testing.T) {
	const one = "k3s:\n  args: [--node-label, rack=7, --tls-san, a.example, --secrets-encryption, --disable=traefik]\n"
	dir := write(t, map[string]string{
		"a.yaml": "#cloud-config\n" + one, "b.yaml": "#cloud-config\n" + one,
		"c.yaml": "#cloud-config\nk3s: {args: [--node-label, rack=8, --tls-san, a.example]}\n",
	})
	c, _ := load(t, Sources{Dirs: []string{dir}})
	require.Equal(t, "--node-label rack=7 --tls-san a.example --secrets-encryption --disable=traefik --node-label rack=8",
		strings.Join(c.K3s.Args, " "))
}

// For scalar values, the last file that sets a key wins.
func TestMerge_LastValueOfEachKeyWins(t *testing.T) {
	keys := []string{
		"p2p.dns", "p2p.disable_dht", "p2p.vpn.create", "k3s.embedded_registry", "upgrade.reboot", "foreign.a.b",
	}
	rapid.Check(t, func(t *rapid.T) {
		want := make(map[string]bool)
		var merged *tree.Node
		for range rapid.IntRange(1, 6).Draw(t, "files") {
			input := "#cloud-config\n"
			for _, key := range rapid.SliceOfDistinct(rapid.SampledFrom(keys), rapid.ID[string]).Draw(t, "keys") {
				want[key] = rapid.Bool().Draw(t, "value")
				if key == "foreign.a.b" {
					input += fmt.Sprintf("foreign: {a: {b: %v}}\n", want[key])
				} else {
					input += fmt.Sprintf("%s: %v\n", key, want[key])
				}
			}
			if !strings.Contains(input, ":") {
				continue
			}
			var r tree.Report
			merged = tree.Merge(merged, parse("c", []byte(input), &r))
			if err := r.Err(); err != nil {
				t.Fatal(err)
			}
		}
		for key, value := range want {
			at := merged
			for name := range strings.SplitSeq(key, ".") {
				at = at.Get(name)
			}
			if at == nil || at.Text != fmt.Sprint(value) {
				t.Fatalf("%s: got %+v, want %v", key, at, value)
			}
		}
	})
}

// fakeFetcher is a Fetcher that serves a map of URLs.
type fakeFetcher map[string]string

func (r fakeFetcher) Fetch(_ context.Context, url string) ([]byte, error) {
	if data, ok := r[url]; ok {
		return []byte(data), nil
	}
	return nil, errors.New("fetch: no route to host")
}

func TestConfigURL_FallsBackToCachedCopy(t *testing.T) {
	dir := write(t, map[string]string{
		"c.yaml": "#cloud-config\nhostname: local\nconfig_url: https://user:pw@h/c?key=s3cret\n",
	})
	const address = "https://user:pw@h/c?key=s3cret"
	memory := DirCache(filepath.Join(t.TempDir(), "remote"))
	src := Sources{Dirs: []string{dir}, Cache: memory}

	c, warnings := load(t, src)
	require.Equal(t, "local", c.Hostname)
	require.Equal(t, []Warning{{
		Origin: Origin{File: dir + "/c.yaml", Line: 3, Column: 13}, Key: "config_url",
		Text: "not applied, and no cached copy exists: fetching is disabled for this command",
	}}, warnings)
	require.True(t, c.Incomplete())

	src.Fetcher = fakeFetcher{address: "#cloud-config\nhostname: remote\n"}
	c, warnings = load(t, src)
	require.Equal(t, "remote", c.Hostname)
	require.Equal(t, "https://h/c:2:11", c.Origin("hostname").String())
	require.Empty(t, warnings)

	for _, broken := range []fakeFetcher{
		nil, {address: "#cloud-config\np2p.network_id: [x]\n"}, {address: "<html>"}, {address: ""},
	} {
		src.Fetcher = broken
		c, warnings = load(t, src)
		require.Equal(t, "remote", c.Hostname)
		require.Len(t, warnings, 1)
		require.Contains(t, warnings[0].Text, "using the cached copy: ")
		require.NotContains(t, warnings[0].Text, "s3cret")
	}

	files, err := os.ReadDir(string(memory))
	require.NoError(t, err)
	require.Len(t, files, 1)
	info, err := files[0].Info()
	require.NoError(t, err)
	require.Equal(t, fs.FileMode(0o600), info.Mode())
}

func TestConfigURL_DoesNotCacheInvalidResult(t *testing.T) {
	dir := write(t, map[string]string{"c.yaml": "#cloud-config\np2p.join_only: true\nconfig_url: http://h/c\n"})
	memory := DirCache(t.TempDir())
	_, _, err := Load(t.Context(), Sources{
		Dirs: []string{dir}, Cache: memory, Fetcher: fakeFetcher{"http://h/c": "#cloud-config\np2p.minimum_nodes: 1\n"},
	})
	require.ErrorContains(t, err, "p2p.join_only: contradicts")
	_, err = memory.Get("http://h/c")
	require.ErrorIs(t, err, fs.ErrNotExist)
}

func TestConfigURL_UsesCacheIfMergedResultIsInvalid(t *testing.T) {
	dir := write(t, map[string]string{"c.yaml": "#cloud-config\np2p.join_only: true\nconfig_url: http://h/c\n"})
	src := Sources{
		Dirs:    []string{dir},
		Cache:   DirCache(t.TempDir()),
		Fetcher: fakeFetcher{"http://h/c": "#cloud-config\nhostname: good\n"},
	}
	c, _ := load(t, src)
	require.Equal(t, "good", c.Hostname)
	src.Fetcher = fakeFetcher{"http://h/c": "#cloud-config\np2p.minimum_nodes: 1\n"}
	c, warnings := load(t, src)
	require.Equal(t, "good", c.Hostname)
	require.False(t, c.Incomplete())
	require.Contains(t, fmt.Sprint(warnings), "the current remote configuration is invalid: ")
}

func TestLoad_SkipsHeaderOnlyFile(t *testing.T) {
	dir := write(t, map[string]string{"a.yaml": "#cloud-config\nhostname: here\n", "b.yaml": "#cloud-config\n# p2p:\n"})
	link := filepath.Join(t.TempDir(), "link")
	require.NoError(t, os.Symlink(dir, link))
	c, warnings := load(t, Sources{Dirs: []string{link}})
	require.Equal(t, "here", c.Hostname)
	require.Len(t, warnings, 1)
	require.Contains(t, warnings[0].Text, "only a header")
}

func TestConfigURL_LimitsChainsAndCycles(t *testing.T) {
	dir := write(t, map[string]string{"c.yaml": "#cloud-config\nconfig_url: https://h/1\n"})
	chain := fakeFetcher{}
	for i := 1; i <= 9; i++ {
		chain[fmt.Sprintf("https://h/%d", i)] = fmt.Sprintf("#cloud-config\nhostname: n%d\nconfig_url: https://h/%d\n",
			i, i+1)
	}
	c, warnings := load(t, Sources{Dirs: []string{dir}, Fetcher: chain})
	require.Equal(t, "n5", c.Hostname)
	require.Len(t, warnings, 1)
	require.Contains(t, warnings[0].Text, "ignored: the chain of remote configurations is longer than 5")

	chain["https://h/2"] = "#cloud-config\nhostname: two\nconfig_url: https://h/1\n"
	c, warnings = load(t, Sources{Dirs: []string{dir}, Fetcher: chain})
	require.Equal(t, "two", c.Hostname)
	require.Empty(t, warnings)
}

// handlerTransport serves requests in memory, so that tests can use virtual time.
type handlerTransport struct {
	handler  http.Handler
	requests int
}

func (s *handlerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	s.requests++
	w := httptest.NewRecorder()
	s.handler.ServeHTTP(w, r)
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	return w.Result(), nil
}

func TestHTTPFetcher_RetriesWithinLimits(t *testing.T) {
	for name, c := range map[string]struct {
		handler  http.HandlerFunc
		want     string
		requests int
		took     time.Duration
	}{
		"refused": {
			func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) },
			"fetch: server returned HTTP 403 (3 attempts)", 3, 3 * time.Second,
		},
		"silent": {
			func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() },
			"fetch: h: context deadline exceeded (3 attempts)", 3, 33 * time.Second,
		},
		"endless": {
			func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, MaxSize+1)) },
			"fetch: response exceeds the limit of 2097152 bytes (3 attempts)", 3, 3 * time.Second,
		},
		"well": {
			func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte("#cloud-config\n")) }, "", 1, 0,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				server := &handlerTransport{handler: c.handler}
				start := time.Now()
				data, err := HTTPFetcher{&http.Client{Transport: server}}.Fetch(t.Context(),
					"http://u:secret@h/x?k=secret")
				require.Equal(t, c.requests, server.requests)
				require.Equal(t, c.took, time.Since(start))
				if c.want == "" {
					require.NoError(t, err)
					require.Equal(t, "#cloud-config\n", string(data))
				} else {
					require.EqualError(t, err, c.want)
				}
			})
		})
	}
}

func TestHTTPFetcher_StopsWhenContextIsDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
		defer cancel()
		server := &handlerTransport{handler: http.NotFoundHandler()}
		_, err := HTTPFetcher{&http.Client{Transport: server}}.Fetch(ctx, "http://h/x")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, 2, server.requests)
	})
}

func TestExternalAddrs_ListsProxiesAndDatastore(t *testing.T) {
	c, _ := load(t, Sources{Inline: []byte(`#cloud-config
p2p: {network_token: b3RwOg, auto.ha.external_db: "mysql://k3s:x@tcp(10.1.4.20:3306)/k3s"}
k3s.env: {HTTPS_PROXY: "http://10.1.2.3:3128", no_proxy: "10.9.0.0/16"}
k3s-agent.env: {http_proxy: "http://proxy.example:3128", HTTPS_PROXY: "http://10.1.2.3:3128"}
`)})
	require.Equal(t, []netip.Addr{netip.MustParseAddr("10.1.2.3"), netip.MustParseAddr("10.1.4.20")}, c.ExternalAddrs())
}

func FuzzCmdline(f *testing.F) {
	f.Add("quiet p2p.dns=true k3s.args[0]=\"--v 2\" kairos.config=a.b=c stages.boot[0].name=x")
	f.Add("p2p.=x p2p..x=y kairos.config= kairos.config=.=x k3s.args[-1]=z stages.0=1 stages[0]=2 stages.a=b")
	f.Fuzz(func(t *testing.T, line string) {
		var r tree.Report
		root := parseCmdline("c", line, &r)
		d := decoder{config: defaults(), checkToken: checkTestToken}
		d.decode(root)
		d.applyRules()
		if err := d.Err(); err != nil {
			require.LessOrEqual(t, strings.Count(err.Error(), "\n"), tree.MaxLines-1)
		}
	})
}
