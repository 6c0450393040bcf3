package fleet

import (
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/roles"
)

const (
	ciphertext    = "ENC[AES256_GCM,data:eA==,type:str]"
	encryptedFile = "sops: {}\napplications.values.till:\n  paymentKey: " + ciphertext + "\n"
)

// commitAll commits dir, which becomes a repository if it is none, and returns the commit.
func commitAll(t testing.TB, dir string) string {
	const script = "git init -q && git add -A && git -c user.name=a -c user.email=a@example.com commit -qm x && git rev-parse HEAD"
	cmd := exec.CommandContext(t.Context(), "sh", "-c", script)
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), "GIT_CONFIG_GLOBAL="+os.DevNull)
	out, err := cmd.Output()
	require.NoError(t, err)
	return strings.TrimSpace(string(out))
}

// forbidSOPS installs a sops that fails the test if anything runs it.
func forbidSOPS(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(dir+"/sops", []byte("#!/bin/sh\ntouch "+dir+"/ran\nexit 1\n"), 0o700))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	t.Cleanup(func() { assert.NoFileExists(t, dir+"/ran") })
}

func (f *simFleet) path(name string) string { return filepath.Join(f.laptop.SitesDir(), name) }

// The branch pins its author's machine, and gives that site another one's secrets and the reviewer's key.
func TestSitesDiff_GivesAuthorOfBranchNothing(t *testing.T) {
	f := newSimFleet(t, 2)
	forbidSOPS(t)
	f.write("sites/shop-0000.sops.yaml", encryptedFile)
	commitAll(t, f.laptop.SitesDir())
	author := f.startAll(2)[1]
	for name, target := range map[string]string{
		"sites/shop-0001.sops.yaml": "shop-0000.sops.yaml", "sites/shop-0001.yaml": filepath.Join(f.laptop.Dir, client.KeyFile),
	} {
		require.NoError(t, os.Symlink(target, f.path(name)))
		for _, args := range []string{"fleet diff", "fleet diff --from HEAD", "fleet apply --dry-run"} {
			require.Contains(t, f.require(api.ExitUsage, "", strings.Fields(args)...).Stderr, client.ErrLink.Error())
		}
		require.NoError(t, os.Remove(f.path(name)))
	}

	f.write("sites/shop-0001.sops.yaml", encryptedFile)
	author.with(func() {
		author.requests = nil
		author.fleet = roles.Fleet{Revision: 1, Source: roles.Source{Digest: "0", Commit: "--help"}}
		author.before = func(r *http.Request) {
			assert.Zero(t, r.ContentLength)
			assert.Empty(t, r.URL.RawQuery)
		}
	})
	f.require(api.ExitTimeout, "", "fleet", "diff")
	author.with(func() {
		require.Contains(t, author.requests, api.GetConfig.Route)
		require.Subset(t, []string{api.GetConfig.Route, api.GetUsers.Route, api.GetSite.Route, api.GetSummary.Route}, author.requests)
	})
	review := f.require(api.ExitOK, "", "fleet", "diff", "--from", "HEAD").Stdout
	require.Contains(t, review, "\n! + pins: master "+author.id)
	require.Contains(t, review, "\n! + applications.values.till.paymentKey: redacted (gives the site a secret of other")
}

// Git would take these committed files for a bare repository, and fetch its missing commit with the author's command.
func TestSitesDiff_IgnoresRepositoryThatBranchContains(t *testing.T) {
	f := newSimFleet(t, 1)
	forbidSOPS(t)
	top := t.TempDir()
	require.NoError(t, os.Rename(f.laptop.SitesDir(), top+"/fleet"))
	f.laptop.SharedDir = top + "/fleet"
	t.Setenv(client.SitesEnv, f.laptop.SharedDir)
	commitAll(t, top)
	for name, text := range map[string]string{
		"HEAD": strings.Repeat("1", 40), "objects/keep": "", "refs/keep": "",
		"config": "[core]\nrepositoryformatversion=1\nfsmonitor=sops\nsshCommand=sops\n" +
			"[extensions]\npartialClone=a\n[remote \"a\"]\nurl=ssh://localhost/a\n",
	} {
		f.write(name, text)
	}
	require.Contains(t, f.require(api.ExitOK, "", "fleet", "diff", "--from", "HEAD").Stdout,
		": HEAD, config, objects/keep, refs/keep.\n\nSites: 1 in total, 0 changed.")
}

func TestSitesDiff_ReviewsBranchWithoutKeyOrNetwork(t *testing.T) {
	f := newSimFleet(t, 2)
	forbidSOPS(t)
	f.relay.Stop()
	home := t.TempDir()
	t.Setenv("XDG_CONFIG_HOME", home)
	commitAll(t, f.laptop.SitesDir())
	diff := func(code int, revision string) clitest.Result {
		return f.require(code, "", "fleet", "diff", "--from", revision)
	}

	mallory := identitytest.PeerID(t, 1).String()
	f.write("base.yaml", f.base+adminLine("mallory", mallory))
	f.write(fleet.InventoryFile, "name,ring\nshop-0000,0\nshop-0001,2\n")
	f.write("sites/shop-0001.sops.yaml", encryptedFile+"p2p.trusted_networks:\n- "+ciphertext)
	f.write("labels/ring=2.yaml", "applications.values.till: {limits: {cpu: 2}}")
	files, sites, _ := strings.Cut(diff(api.ExitOK, "HEAD").Stdout, "\n\n")
	require.Regexp(t, `^==> changed files <==\n`+
		`  ~ base.yaml.*\n  \+ labels/ring=2.yaml.*\n  ~ sites.csv.*\n  \+ sites/shop-0001.*$`, files)
	require.Equal(t, `==> shop-0000, shop-0001 <==
! + p2p.users: {key: `+mallory+`, name: mallory, role: admin} (decides who manages the site)

==> shop-0001 <==
  ~ label ring: 1 -> 2
  + applications.values.till.limits.cpu: 2
  + applications.values.till.paymentKey: redacted
! + p2p.trusted_networks: redacted (decides who can reach the pods)

Check the changes marked with "!": p2p.users, p2p.trusted_networks.

Sites: 2 in total, 2 changed.
`, sites)
	for _, revision := range []string{"", "typo", "--help"} {
		diff(api.ExitUsage, revision)
	}

	encrypt := strings.NewReplacer("ENC", ciphertext, "BOOL", strings.Replace(ciphertext, "str", "bool", 1))
	for text, code := range map[string]int{
		"p2p.masters: 2\np2p.witness: ENC":                                    api.ExitOK,
		"kubevip.eip: ENC\nnotify.webhook: ENC\nk3s.env.A: ENC":               api.ExitOK,
		"k3s.enabled: true\nk3s.args:\n- ENC\n- ENC":                          api.ExitOK,
		"stages.boot:\n- files:\n  - path: ENC\n    permissions: ENC":         api.ExitOK,
		"write_files:\n- path: ENC\n  encoding: ENC\n  content: ENC":          api.ExitOK,
		"users:\n- name: ENC\n  passwd: ENC\n  ssh_authorized_keys:\n  - ENC": api.ExitOK,
		"upgrade.allow-insecure-registries: BOOL":                             api.ExitOK,
		"p2p.witnes: ENC":                                             api.ExitUsage,
		"p2p.masters: many\nkubevip.eip: ENC":                         api.ExitUsage,
		"upgrade: {release: a, follow: 'a:b'}\nnotify.heartbeat: ENC": api.ExitUsage,
	} {
		f.write("sites/shop-0000.sops.yaml", "sops: {}\n"+encrypt.Replace(text))
		r := clitest.Run(t, "", "fleet", "diff", "--from", "HEAD")
		assert.Equal(t, code, r.Code, "%s\n%s", text, r.Stderr)
	}
	require.NoError(t, os.Remove(home), "no key was created")
}

func TestSitesDiff_ShowsChangesSinceCommitOfSite(t *testing.T) {
	f := newSimFleet(t, 1)
	forbidSOPS(t)
	m := f.startAll(1)[0]
	f.write("sites/shop-0000.sops.yaml", encryptedFile)
	dir, err := fleet.OpenDirectory(f.laptop)
	require.NoError(t, err)
	stored, err := dir.Stored(dir.Sites()...)
	require.NoError(t, err)
	source := roles.Source{Commit: commitAll(t, f.laptop.SitesDir()), Digest: stored[0].Digest}
	m.with(func() { m.fleet = roles.Fleet{Revision: 1, Source: source} })
	f.write("base.yaml", f.base+"# only a comment\n")
	f.require(api.ExitOK, "", "fleet", "diff")

	f.write("sites/shop-0000.sops.yaml", strings.Replace(encryptedFile, "eA", "eQ", 1))
	require.Contains(t, f.require(api.ExitTimeout, "", "fleet", "diff").Stdout, "~ applications.values.till.paymentKey")
}

func TestSitesDiff_MarksOtherFilesAndWeakerSettings(t *testing.T) {
	f := newSimFleet(t, 1)
	forbidSOPS(t)
	for _, name := range []string{".sops.yaml", "alerts.yaml", "README.md", "CODEOWNERS"} {
		f.write(name, "a\n")
	}
	commitAll(t, f.laptop.SitesDir())
	require.Equal(t, "[]\n", f.require(api.ExitOK, "", "fleet", "diff", "--from", "HEAD", "-o", "json").Stdout)

	f.write(".sops.yaml", "a\n  - age1author\n")
	f.write("alerts.yaml", "groups: []\n")
	f.write(".github/\x1b", "")
	require.NoError(t, os.Remove(f.path("CODEOWNERS")))
	require.NoError(t, os.Symlink(f.laptop.KeyPath(), f.path("link")))
	f.write("sites/shop-0000.yaml", "p2p.vpn.use: false\nupgrade.allow-insecure-registries: true\nupgrade.system.source: oci:other:1")
	commitAll(t, f.laptop.SitesDir())
	f.write(".gitattributes", "* filter=x diff=x")
	f.write(".git/config", f.read(f.path(".git/config"))+"[filter \"x\"]\nclean=sops\n[diff \"x\"]\ntextconv=sops\n")
	review := f.require(api.ExitOK, "", "fleet", "diff", "--from", "HEAD~").Stdout
	for _, change := range []string{
		`+ .sops.yaml: "- age1author"`, "~ alerts.yaml", `+ ".github/\x1b"`, "- CODEOWNERS", "+ link: cannot", "+ .gitattributes",
		"+ p2p.vpn.use", "+ upgrade.allow-insecure-registries", "+ upgrade.system.source",
	} {
		assert.Contains(t, review, "\n! "+change)
	}
	require.NotContains(t, review, "README")
}

func TestLaptop_FleetDiffRejectsInvalidFile(t *testing.T) {
	f := newSimFleet(t, 1)
	all := clitest.NewRoot
	t.Cleanup(func() { clitest.NewRoot = all })
	clitest.UseCommands(NewCommand) // none of those that need Linux
	commitAll(t, f.laptop.SitesDir())
	f.require(api.ExitOK, "", "fleet", "diff", "--from", "HEAD")
	f.write("base.yaml", f.base+"p2p.mastrs: three\n")
	require.Regexp(t, `base.yaml:\d+:1: p2p.mastrs`, f.require(api.ExitUsage, "", "fleet", "diff", "--from", "HEAD").Stderr)
}
