package site

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
)

// The owner of three machines keeps site.yaml in Git, encrypted, and never needs another file. It runs no Kubernetes.
func TestLongOwner_KeepsOneFileForAYear(t *testing.T) {
	t.Parallel()
	sops := findTool(t, sopsPackage)
	l := newOwnerLaptop(t, startSite(t, 0, cloudConfig{NoK3s: true}, withoutK3sBinary, withImage(buildImage(t, "v0.1.0", nil))))
	run := func(command string) string {
		t.Helper()
		return l.requireShell(api.ExitOK, command)
	}
	pack := func(version string) string {
		root := strings.TrimPrefix(buildImage(t, version, nil), "dir:")
		run(fmt.Sprintf("muster image pack --root %s --version %s --out %[1]s.tar", root, version))
		return root + ".tar" // the nodes see it too
	}
	// edit adds a line to the file, and applies it.
	edit := func(line string) string {
		t.Helper()
		return run(fmt.Sprintf(`{ sops decrypt site.yaml; echo '%s'; } | sops encrypt --filename-override site.yaml >next
			mv next site.yaml; muster config apply site.yaml --yes`, line))
	}
	flash := func(count int, file string) []string {
		run("sops decrypt " + file + " >flashed")
		names, err := l.AddMachines(t.Context(), lab.Machines{Count: count, Config: []byte(l.readFile(l.home + "/flashed"))})
		require.NoError(t, err)
		return names
	}
	waitVersion := func(version string, names ...string) {
		t.Helper()
		isUpgraded := func(r lab.NodeStatus) bool { return r.Ready && r.ImageVersion == version }
		l.waitRows(2*readyTimeout, "the nodes run "+version, isUpgraded, names...)
	}
	const asSecond = "XDG_CONFIG_HOME=$HOME/second "

	t.Log("the quick start")
	run(fmt.Sprintf(`ln -s %s bin/sops; SOPS_AGE_SSH_PRIVATE_KEY_FILE=~/.ssh/id_ed25519
		SOPS_AGE_RECIPIENTS=$(cut -d' ' -f1,2 .ssh/id_ed25519.pub)
		muster config init | sed 's/enabled: true/enabled: false/; /pod_security/d' >site.yaml
		echo 'upgrade.soak: 2s' >>site.yaml; sops encrypt --in-place site.yaml; cp site.yaml first-commit.yaml`, sops))
	require.NotContains(t, l.readFile(filepath.Join(l.home, "site.yaml")), "muster1-")
	nodes := flash(3, "site.yaml")
	require.Contains(t, run("muster login site.yaml --yes --timeout 5m"), l.id(nodes[0]))

	t.Log("an upgrade by command")
	run("muster rollout start --wait " + pack("v0.2.0"))
	waitVersion("v0.2.0", nodes...)
	require.NotContains(t, run("muster config show"), "site:sha256")

	t.Log("a second laptop")
	run(asSecond + `muster login site.yaml --yes --timeout 3m >second.log 2>&1 &
		until grep -q 'muster user add' second.log; do kill -0 $!; sleep 1; done
		$(grep -o 'muster user add .* --role admin' second.log | head -1); wait $!; cat second.log`)
	requireKept := func(version string) {
		t.Helper()
		require.Contains(t, run(asSecond+"muster rollout status"), version+" (")
		waitVersion(version, nodes...)
	}

	t.Log("an edit")
	out := edit("nodes: {muster-1: {labels: {zigbee: stick}}}")
	require.Contains(t, out, "upgrade.release: v0.2.0 (")
	require.Contains(t, out, "added user")
	require.NotContains(t, out, "per-node settings")
	requireKept("v0.2.0")

	t.Log("an upgrade by the file")
	out = edit("upgrade.release: ocifile:" + pack("v0.3.0"))
	require.Contains(t, out, "from v0.2.0")
	requireKept("v0.3.0")

	t.Log("its undo, and an edit")
	run("muster rollout undo")
	waitVersion("v0.2.0", nodes...)
	require.Contains(t, edit("upgrade.drain_timeout: 7m"), "upgrade.release: v0.2.0 (")
	waitVersion("v0.2.0", nodes...)

	t.Log("a new machine with the first day's image and file")
	nodes = append(nodes, flash(1, "first-commit.yaml")...)
	waitVersion("v0.2.0", nodes...)
	run("muster login site.yaml --yes --timeout 5m")

	t.Log("an old commit of the file")
	require.NotContains(t, run("muster config apply first-commit.yaml --yes"), "the reboot of")
	require.Contains(t, run(asSecond+"muster config status"), "upgrade.release: v0.2.0 (")
	waitVersion("v0.2.0", nodes...)

	t.Log("a rebuilt site")
	require.NoError(t, l.Kill(t.Context()))
	nodes = flash(3, "site.yaml")
	run("muster login site.yaml --replace --yes --timeout 5m")
	waitVersion("v0.3.0", nodes...)
	l.waitNoCondition(shortTimeout, nodes[0], condition.ImagesDiffer)
	l.waitWhy(readyTimeout, nodes[0], "The site is healthy")
}
