package fleet

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
)

// useFakeSOPS installs a sops that decrypts the results of [sealed], except for "locked". calls counts its runs.
func useFakeSOPS(t *testing.T) (calls func() int) {
	dir := t.TempDir()
	script := "#!/bin/sh\nfor file; do :; done\necho >>" + dir + "/calls\n" +
		`grep -q data:locked "$file" && { echo no key >&2; exit 128; }
		sed -E '/^sops:|type:comment/d; s/ENC\[AES256_GCM,data:([^,]*),type:str\]/plain-\1/' "$file"
		echo; echo 'unreviewed: key'`
	require.NoError(t, os.WriteFile(filepath.Join(dir, "sops"), []byte(script), 0o700))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	return func() int {
		text, _ := os.ReadFile(filepath.Join(dir, "calls")) // it does not exist before the first run
		return len(text)
	}
}

func TestRender_DecryptsEachFileOnce(t *testing.T) {
	calls := useFakeSOPS(t)
	dir := openTestDirectory(t, newLaptop(t), map[string]string{
		InventoryFile:    "name\na\nb\nc",
		"base.sops.yaml": "sops: {}\nk3s.env.A: " + sealed("shared"),
		// The suffix does not matter (flux2#797).
		"sites/a.yaml":      "sops: {}\nruncmd:\n- ENC[AES256_GCM,data:x,type:comment]\n- " + sealed("own"),
		"sites/c.sops.yaml": "sops: {}\na: " + sealed("locked"),
	})
	stored, err := dir.Stored(dir.Sites()...)
	require.NoError(t, err)
	require.Zero(t, calls())
	for range 2 {
		desired, err := dir.Render(t.Context(), api.Site{Name: "a"}, api.Site{Name: "b"})
		require.NoError(t, err)
		require.YAMLEq(t, "{k3s: {env: {A: plain-shared}}, runcmd: [plain-own]}", desired[0].Text)
		require.Equal(t, stored[0].Digest, desired[0].Digest)
	}
	require.Equal(t, 2, calls())

	_, err = dir.Render(t.Context(), api.Site{Name: "c"})
	require.ErrorContains(t, err, "sites/c.sops.yaml: sops: exit status 128: no key")
	t.Setenv("PATH", "")
	_, err = openTestDirectory(t, dir.config, nil).Render(t.Context(), api.Site{Name: "b"})
	require.ErrorContains(t, err, "not in PATH")
}

func TestDirectory_FollowsNoLink(t *testing.T) {
	for _, name := range []string{
		"base.yaml", InventoryFile, DenyFile, "sites/a.yaml", "pins/a.json", "tokens/a.json", "sites", "pins", "tokens",
		"relays/a.json", "relays",
	} {
		laptop, outside := newLaptop(t), t.TempDir()
		link, target, written := filepath.Join(laptop.SitesDir(), name), outside, name+"/a.json"
		if filepath.Ext(name) != "" {
			target, written = filepath.Join(outside, "file"), name
		}
		require.NoError(t, os.MkdirAll(filepath.Dir(link), 0o700))
		require.NoError(t, os.Symlink(target, link))
		_, err := OpenDirectory(laptop)
		require.ErrorIs(t, err, client.ErrLink, name)
		require.ErrorIs(t, laptop.WriteFile(written, []byte("x"), 0o600), client.ErrLink, name)
		require.NoError(t, os.Remove(outside), "it is still empty")
	}
}

func TestDescribe_HidesValuesThatAreOrWereEncrypted(t *testing.T) {
	useFakeSOPS(t)
	render := func(plain, encrypted string) Desired {
		dir := openTestDirectory(t, newLaptop(t), map[string]string{
			InventoryFile: "name\na", "base.yaml": plain, "sites/a.sops.yaml": "sops: {}\n" + encrypted,
		})
		desired, err := dir.Render(t.Context(), dir.Sites()...)
		require.NoError(t, err)
		return desired[0]
	}
	before := render("applications.values.till: {cpu: 1}",
		"applications.values.till:\n  gone: "+sealed("1")+"\n  same: "+sealed("2")+"\nkubevip.interface: "+sealed("3"))
	after := render("applications.values.till: {cpu: 2}",
		"applications.values.till:\n  same: "+sealed("2")+"\nkubevip.interface: "+sealed("4"))
	plan := api.ConfigurationPlan{
		Changes:  []api.ConfigurationChange{{Key: "kubevip.interface", Text: "plain-4 instead of plain-3"}},
		Warnings: []string{`there is no "plain-4"`},
	}
	require.Equal(t, Description{
		Changes: []Change{
			{Path: "applications.values.till.cpu", Old: "1", New: "2"},
			{Path: "applications.values.till.gone", Old: "redacted"},
			{Path: "kubevip.interface", Old: "redacted", New: "redacted", Caution: cautionDefault},
		},
		Notes: []string{"warning: there is no redacted"},
	}, describe(before.Text, after, plan))

	withoutComments := regexp.MustCompile(`#.*`).ReplaceAllString(before.Text, "")
	require.NotContains(t, fmt.Sprint(describe(withoutComments, after, plan)), "plain-")
}
