package pack

import (
	"fmt"
	"maps"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/bundle/bundletest"
)

func TestLock_KeepsRebuiltTagsUntilTheirEntriesAreDeleted(t *testing.T) {
	r := startRegistry(t)
	old := r.push(t, "db:16", "old")
	r.push(t, "os:8", "old")
	dir := writeFiles(t, map[string]string{
		"bundle.yaml": fmt.Sprintf("{version: v1, system: %[1]s/os:8, images: [%[1]s/db:16]}", r.host),
	})
	first, err := pack(t, dir, nil)
	require.NoError(t, err)
	entry := fmt.Sprintf("  %s/db:16: %s\n", r.host, old)
	lock := readFile(t, dir+"/bundle.lock") + "# An unchanged file is not rewritten.\n"
	require.Contains(t, lock, entry)
	require.NoError(t, os.WriteFile(dir+"/bundle.lock", []byte(lock), 0o600))

	rebuilt := r.push(t, "db:16", "new")
	r.push(t, "os:8", "new")
	require.NoError(t, os.RemoveAll(dir+"/out"))
	second, warnings, err := packWithWarnings(t, dir, nil)
	require.NoError(t, err)
	require.Equal(t, first, second)
	require.Len(t, warnings, 2)
	require.Contains(t, warnings[1], r.host+"/db:16@"+rebuilt.String())
	require.Equal(t, lock, readFile(t, dir+"/bundle.lock"))

	require.NoError(t, os.WriteFile(dir+"/bundle.lock", []byte(strings.Replace(lock, entry, "", 1)), 0o600))
	_, err = pack(t, dir, nil)
	require.NoError(t, err)
	require.Equal(t, rebuilt, openComplete(t, dir+"/out").Application.Images[0].Manifest.Digest)
	require.Contains(t, readFile(t, dir+"/bundle.lock"), rebuilt.String())
}

func TestLock_RefusesOtherContentUnderALockedTag(t *testing.T) {
	r := startRegistry(t)
	r.push(t, "db:16", "new")
	name, local := r.host+"/db:16", bundletest.ImageLayout(t, []string{amd64})
	lock := fmt.Sprintf("images:\n  %s: sha256:%064d\n", name, 0)
	for entry, want := range map[string]string{
		name: "bundle.lock:2: the registry no longer has",
		fmt.Sprintf("{name: %q, from: 'ocifile:%s'}", name, local): "bundle.lock:2: " + name + " was packed with other",
	} {
		dir := writeFiles(t, map[string]string{"bundle.yaml": "version: v1\nimages:\n- " + entry, "bundle.lock": lock})
		_, err := pack(t, dir, nil)
		require.ErrorContains(t, err, want)
		require.NoDirExists(t, dir+"/out")
		require.Equal(t, lock, readFile(t, dir+"/bundle.lock"))
	}
}

func TestLock_PinsRemoteCharts(t *testing.T) {
	one, two := []byte(chartOf(t, "1.0.0", "")), []byte(chartOf(t, "2.0.0", ""))
	helm := &fakeHelm{repo: map[string][]byte{"": one, "1.0.0": one, "2.0.0": two}}
	const spec = "version: v1\ncharts:\n- name: a\n  namespace: b\n  chart: c\n  repo: https://charts.example\n"
	dir := writeFiles(t, map[string]string{"bundle.yaml": spec})
	first, err := pack(t, dir, helm)
	require.NoError(t, err)

	helm.repo[""] = two
	second, err := pack(t, dir, helm)
	require.NoError(t, err)
	require.Equal(t, first, second, "a new release changes nothing")

	helm.repo["1.0.0"] = []byte(chartOf(t, "1.0.0", "# republished"))
	_, err = pack(t, dir, helm)
	require.ErrorContains(t, err, "bundle.lock:3: chart a has changed")

	require.NoError(t, os.WriteFile(dir+"/bundle.yaml", []byte(spec+"  version: 2.0.0"), 0o600))
	_, err = pack(t, dir, helm)
	require.NoError(t, err)
	require.NotContains(t, readFile(t, dir+"/bundle.lock"), "1.0.0", "unused entries are removed")
}

func TestLock_OmitsARepositorysCredentials(t *testing.T) {
	require.Equal(t, "https://charts.example/a c 1.0.0",
		ChartSpec{Repo: "https://user:to@ken@charts.example/a", Chart: "c", Version: "1.0.0"}.source())
	require.Equal(t, "oci://charts.example/c@sha256:0", ChartSpec{Chart: "oci://u:p@charts.example/c@sha256:0"}.source())
}

func FuzzParseLock(f *testing.F) {
	f.Add(fmt.Appendf(nil, "images:\n  a.example/a:1: sha256:%064d", 0))
	f.Add(fmt.Appendf(nil, "charts:\n  a b: {version: 1.0, digest: sha256:%064d}", 0))
	f.Fuzz(func(t *testing.T, text []byte) {
		l, err := parseLock("file", text)
		if requireLocated(t, err); err != nil {
			return
		}
		text, err = l.encode()
		require.NoError(t, err)
		again, err := parseLock("file", text)
		require.NoError(t, err)
		require.True(t, maps.Equal(l.Images, again.Images) && maps.Equal(l.Charts, again.Charts), "%s", text)
	})
}
