package bootstage

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/k3s/upstream"
)

const (
	manifest   = upstream.ManifestsDir + "/shop.yaml"
	registries = "/etc/rancher/k3s/registries.yaml"
)

func writeFile(name, content string) string {
	return fmt.Sprintf("write_files: [{path: %s, content: '%s'}]\n", name, content)
}

// drawConfig returns a configuration as a set of entries, by key. It differs from base in a few entries, so that changes
// without a reboot are common.
func drawConfig(t *rapid.T, base map[string]string) map[string]string {
	file := func(name string) []string {
		return []string{"{path: " + name + ", content: '#a'}", "{path: " + name + ", content: '#b', permissions: '0600'}"}
	}
	choices := map[string][]string{
		"write_files/manifest":   file(manifest),
		"write_files/registries": file(registries),
		"write_files/k3s":        append(file("/etc/rancher/k3s/config.yaml"), file("/etc/rancher/k3s/config.yaml.d/a.yaml")...),
		"write_files/opt":        append(file("/opt/app"), file("/opt/app/conf/a")...),
		"write_files/etc":        append(file("/etc/ssh/sshd_config"), file(unitDir+"/app.service")...),
		"users/ann": {
			"{name: ann, groups: [admin], ssh_authorized_keys: [ssh-ed25519 A]}", "{name: ann, ssh_authorized_keys: [ssh-ed25519 B]}",
		},
		"users/bob":        {"{name: bob}", "{name: bob, passwd: $6$a$b, groups: [admin], ssh_authorized_keys: [A]}"},
		"users/root":       {"{name: root, passwd: $6$a$b}", "{name: root, ssh_authorized_keys: [ssh-ed25519 C]}"},
		"initramfs/logins": {"{users: {ann: {passwd: $6$a$c}}}", "{authorized_keys: {root: [ssh-ed25519 D]}}"},
		"runcmd/app":       {"systemctl enable --now app"},
		"initramfs/units": {
			"{systemctl: {disable: [image]}}", "{systemctl: {mask: [image]}}", "{systemctl: {enable: [image, other]}}",
			"{systemctl: {overrides: [{service: image, content: a}]}}",
		},
		"initramfs/settings": {
			"{timesyncd: {NTP: a}}", "{timesyncd: {FallbackNTP: a}}", "{environment_file: /opt/image.env, environment: {B: b}}",
			"{environment_file: /opt/image.env, environment: {C: c}}", "{directories: [{path: /opt/data/a}]}",
		},
		"boot/conditional": {
			"{if: 'true', files: [{path: /opt/if, permissions: 0644}]}", "{if: 'false', files: [{path: /opt/if, permissions: 0644}]}",
			"{if: 'true', files: [{path: " + registries + ", permissions: 0644}]}",
		},
		"reconcile/a": {
			"{files: [{path: /opt/hourly, permissions: 0644}]}", "{users: {bob: {groups: [admin]}}}", "{users: {bob: {}}}",
			"{authorized_keys: {root: [ssh-ed25519 C]}}",
		},
	}
	next := maps.Clone(base)
	for _, key := range rapid.SliceOfN(rapid.SampledFrom(slices.Sorted(maps.Keys(choices))), 1, 3).Draw(t, "keys") {
		if _, set := next[key]; set && rapid.Bool().Draw(t, "remove") {
			delete(next, key)
		} else {
			next[key] = rapid.SampledFrom(choices[key]).Draw(t, key)
		}
	}
	return next
}

func render(entries map[string]string) string {
	list := func(name string) string {
		var items []string
		for _, key := range slices.Sorted(maps.Keys(entries)) {
			if path.Dir(key) == name {
				items = append(items, entries[key])
			}
		}
		return name + ": [" + strings.Join(items, ", ") + "]"
	}
	return fmt.Sprintf("%s\n%s\n%s\nstages: {%s, %s, %s}\n",
		list("write_files"), list("users"), list("runcmd"), list("initramfs"), list("boot"), list("reconcile"))
}

// memoryDir returns a temporary directory, in memory if possible. Thousands of fsync calls take minutes on a disk.
func memoryDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/dev/shm", "muster-test-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	return dir
}

func TestMachine_ConvergesToStateOfFreshNode(t *testing.T) {
	parent := memoryDir(t)
	rapid.Check(t, func(t *rapid.T) {
		dir, err := os.MkdirTemp(parent, "")
		require.NoError(t, err)
		defer os.RemoveAll(dir)
		previous := drawConfig(t, map[string]string{})
		current := drawConfig(t, previous)
		n := newNode(t, dir+"/node", render(current))
		for range rapid.IntRange(1, 5).Draw(t, "changes") {
			if undo := rapid.Bool().Draw(t, "undo"); undo {
				previous, current = current, previous
			} else {
				previous, current = current, drawConfig(t, current)
			}
			healthy := rapid.IntRange(0, 2).Draw(t, "health") < 2
			ops := rapid.OneOf(rapid.Just(-1), rapid.IntRange(0, 400)).Draw(t, "operations until power cut")
			if n.losesPower(ops, func() { n.apply(render(current), healthy) }) {
				n.boot()
				n.assess(healthy)
			}
		}
		require.Equal(t, newNode(t, dir+"/fresh", n.read("/oem/90_custom.yaml")).state(), n.state())
		outdated, err := n.machine.Outdated()
		require.NoError(t, err)
		require.Empty(t, outdated)
	})
}

// k3s#1971, rke2#826
func TestMachine_ChangesManifestWithoutRestart(t *testing.T) {
	n := newNode(t, t.TempDir(), writeFile(manifest, "v: 1"))
	n.apply(writeFile(manifest, "v: 2"), true)
	require.Equal(t, "v: 2", n.read(manifest))
	n.apply("", true)
	require.NoFileExists(t, n.root+manifest)
	require.Equal(t, []int{1, 1}, []int{n.boots, n.k3sStarts})
}

func TestMachine_RemovesEmptyParentsOfManifestWithoutRestart(t *testing.T) {
	n := newNode(t, t.TempDir(), writeFile(manifest, "v: 1"))
	n.apply("", true)
	require.NoDirExists(t, n.root+"/var/lib/rancher/k3s")
	require.FileExists(t, n.root+"/var/lib/rancher/.keep")
	require.Equal(t, 1, n.boots)
}

func TestMachine_RemovesTempFileAfterPowerCut(t *testing.T) {
	const temp = upstream.ManifestsDir + "/.shop.yaml.muster-new"
	n := newNode(t, t.TempDir(), writeFile(manifest, "#old"))
	n.write(temp, "#new")
	n.boot()
	require.NoFileExists(t, n.root+temp)
}

func TestMachine_RestartsOnlyK3sForItsFiles(t *testing.T) {
	n := newNode(t, t.TempDir(), writeFile(registries, "#old"))
	n.apply(writeFile(registries, "#bad"), false)
	require.Equal(t, "#old", n.read(registries))
	n.apply("", true)
	require.NoFileExists(t, n.root+registries)
	require.Equal(t, []int{1, 4}, []int{n.boots, n.k3sStarts})
}

// K3s would delete the resources of a truncated manifest.
func TestMachine_KeepsManifestIfDiskIsFull(t *testing.T) {
	n := newNode(t, t.TempDir(), writeFile(manifest, "v: 1"))
	n.fullDir = upstream.ManifestsDir
	n.apply(writeFile(manifest, "v: 2"), true)
	require.Equal(t, "v: 1", n.read(manifest))
	state, err := n.machine.Store.Read()
	require.NoError(t, err)
	require.Equal(t, condition.ConfigStepFailed, state.Rejected.Reason.Code)
}

func TestMachine_RestoresRemovedUnitOnRollback(t *testing.T) {
	const unit = unitDir + "/app.service"
	n := newNode(t, t.TempDir(), writeFile(unit, "a")+"runcmd: [systemctl enable app]")
	n.apply("", false)
	require.Equal(t, "a", n.read(unit))
	n.apply("", true)
	require.Equal(t, newNode(t, t.TempDir(), "").state(), n.state())
}

// talos#7284
func TestMachine_ReplacesFileWithDirectory(t *testing.T) {
	n := newNode(t, t.TempDir(), writeFile("/opt/tailscale", "a"))
	n.apply(writeFile("/opt/tailscale/env/TS_ROUTES", "b"), true)
	require.Equal(t, "b", n.read("/opt/tailscale/env/TS_ROUTES"))
	n.apply(writeFile("/opt/tailscale", "c"), true)
	require.Equal(t, "c", n.read("/opt/tailscale"))
}

// k3os#465
func TestMachine_RevokesOnlyItsOwnKeys(t *testing.T) {
	const file, users = "/srv/ann/.ssh/authorized_keys", "users: [{name: ann, homedir: /srv/ann}]\n"
	grant := func(key string) string {
		return users + "stages: {boot.after: [{authorized_keys: {ann: [" + key + "]}}]}\n"
	}
	n := newNode(t, t.TempDir(), grant("ssh-ed25519 A"))
	n.write(file, "ssh-ed25519 OWN\n")
	n.apply(grant("ssh-ed25519 B"), true)
	require.Equal(t, "ssh-ed25519 B\n", n.read("/run/muster-keys/ann"))
	n.apply(users, true)
	require.Empty(t, n.read("/run/muster-keys/ann"))
	require.Equal(t, "ssh-ed25519 OWN\n", n.read(file))
}

func TestMachine_KeepsHomesAndData(t *testing.T) {
	n := newNode(t, t.TempDir(), "users: [{name: ann}]\nstages: {initramfs: [{directories: [{path: /opt/volume}, "+
		"{path: /opt/empty}, {path: /home/bob}]}]}")
	n.write("/opt/volume/data", "a")
	n.apply("", true)
	require.NotContains(t, n.read("/etc/passwd"), "ann")
	require.DirExists(t, n.root+"/home/ann")
	require.DirExists(t, n.root+"/home/bob")
	require.FileExists(t, n.root+"/opt/volume/data")
	require.NoDirExists(t, n.root+"/opt/empty")
}

func TestMachine_DoesNotRemoveThroughPlantedSymlink(t *testing.T) {
	n := newNode(t, t.TempDir(), writeFile("/home/ann/dir/sshd_config", "a"))
	require.NoError(t, os.RemoveAll(n.root+"/home/ann/dir"))
	require.NoError(t, os.Symlink("../../etc/ssh", n.root+"/home/ann/dir"))
	n.apply("", true)
	require.FileExists(t, n.root+"/etc/ssh/sshd_config")
}

func TestMachine_RemovesNothingWhileFileIsIgnored(t *testing.T) {
	n := newNode(t, t.TempDir(), "")
	n.write("/oem/95_app.yaml", "#cloud-config\n"+writeFile("/opt/app", "a"))
	n.boot()
	n.write("/oem/95_app.yaml", "#clod-config\n"+writeFile("/opt/app", "a"))
	n.boot()
	require.FileExists(t, n.root+"/opt/app")
	outdated, err := n.machine.Outdated()
	require.NoError(t, err)
	require.Equal(t, []string{"/opt/app"}, outdated)
}

func TestMachine_RestoresFileOfImage(t *testing.T) {
	for name, boots := range map[string]int{"/etc/rancher/k3s/config.yaml": 1, "/root/.profile": 2} {
		n := newNode(t, t.TempDir(), writeFile(name, "#a"))
		n.apply("", true)
		require.Equal(t, imageFiles[name], n.read(name))
		require.Equal(t, boots, n.boots)
	}
}

// K3s starts without waiting for the network stage.
func TestMachine_WritesK3sFileOfLateStageInEveryBoot(t *testing.T) {
	const name = "/etc/rancher/k3s/config.yaml"
	n := newNode(t, t.TempDir(), "stages: {network: [{files: [{path: "+name+", content: '#a', permissions: 0600}]}]}")
	n.boot()
	require.Equal(t, "#a", n.read(name))
}

func TestMachine_KeepsManifestIfDiskIsFullAtBoot(t *testing.T) {
	n := newNode(t, t.TempDir(), writeFile(manifest, "v: 1"))
	n.fullDir = upstream.ManifestsDir
	var failed error
	for _, stage := range stagespec.PreNetworkStages {
		_, err := n.machine.Run(t.Context(), stage)
		failed = errors.Join(failed, err)
	}
	require.ErrorIs(t, failed, unix.ENOSPC)
	require.Equal(t, "v: 1", n.read(manifest))
}

// The disk may be full.
func TestMachine_UnchangedBootDoesNotWriteFileList(t *testing.T) {
	const list = "/usr/local/.state/files.json"
	n := newNode(t, t.TempDir(), writeFile("/opt/app", "a")+
		"stages: {boot.after: [{files: [{path: /opt/app, permissions: 0644}]}]}")
	past := time.Unix(1e9, 0)
	require.NoError(t, os.Chtimes(n.root+list, past, past))
	n.boot()
	info, err := os.Stat(n.root + list)
	require.NoError(t, err)
	require.Equal(t, past.Unix(), info.ModTime().Unix())
}

func TestMachine_KeepsModeOfDirectoryThatItDidNotChange(t *testing.T) {
	n := newNode(t, t.TempDir(), "runcmd: []")
	n.write("/opt/volume/data", "a")
	n.apply("stages: {initramfs: [{directories: [{path: /opt/volume}]}]}", true)
	require.NoError(t, os.Chmod(n.root+"/opt/volume", 0o700))
	n.apply("", true)
	info, err := os.Stat(n.root + "/opt/volume")
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o700), info.Mode().Perm())
}

func TestMachine_RemovesFileDespiteDamagedList(t *testing.T) {
	n := newNode(t, t.TempDir(), writeFile("/opt/app", "a"))
	n.write("/usr/local/.state/files.json", "[")
	n.apply("", true)
	require.NoFileExists(t, n.root+"/opt/app")
}
