package os_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

// historyConfig has the arguments token, name, SSH key and last command. Each name leaves files of its own.
const historyConfig = `#cloud-config
upgrade: {soak: 1s, allow-insecure-registries: true}
p2p: {network_token: %[1]s, minimum_nodes: 1, disable_dht: true}
k3s: {enabled: false}
install: {bind_mounts: [/opt/shop]}
users:
  - {name: owner, groups: [admin], ssh_authorized_keys: ["%[3]s"]}
  - {name: user-%[2]s, uid: "2000"}
write_files:
  - {path: /etc/ssh/sshd_config.d/%[2]s.conf, content: "#"}
  - {path: /etc/rancher/k3s/config.yaml.d/%[2]s.yaml, content: "#"}
  - {path: /usr/local/share/%[2]s/file, content: a}
  - {path: /opt/shop/%[2]s, content: a}
  - {path: /opt/shop/current, content: %[2]s}
  - path: /etc/systemd/system/%[2]s.service
    content: "[Service]\nExecStart=/bin/true\n[Install]\nWantedBy=multi-user.target\n"
runcmd:
  - systemctl --no-reload enable %[2]s
  - touch /etc/ssl/certs/%[2]s
  - "%[4]s"
`

// One machine goes through three images and three configurations, and rolls back the third of each. It must then have
// the files of a machine that was installed with the second of each. Only failures that block the test end it.
func TestLongHistory_LeavesOnlyState(t *testing.T) {
	t.Parallel()
	acquireCapacity(t, 2)
	network := newNetwork(t)
	user := newSSHUser(t, network)
	token := newToken(t)
	config := func(name, lastCommand string) string {
		return fmt.Sprintf(historyConfig, token, name, user.publicKey, lastCommand)
	}
	second := config("second", "true")
	m := startMachine(t, vm.Options{
		Disk: newOverlay(t, bareSystem.disk(t, "history", config("first", "true"))), Network: network, MaxResets: 10,
	})
	v2 := bareSystem.push(t, "v2", "vendor-files")
	v3 := bareSystem.push(t, "v3", "vendor-files")
	fresh := startMachine(t, vm.Options{Name: "history-fresh", Disk: newOverlay(t, v2.disk(t, "history-fresh", second))})
	fresh.waitGood()
	want := fresh.fileTree()
	fresh.powerOff()

	m.waitGood()
	const data = "/var/lib/rancher/k3s/storage/pvc-1_shop_db/data /etc/rancher/node/password /home/owner/notes"
	m.sh("for f in " + data + "; do mkdir -p ${f%/*}; echo kept >$f; done; touch /etc/ssh/by-hand /etc/systemd/by-hand")
	state := func() string { return m.identity() + m.sh("cat /etc/iscsi/initiatorname.iscsi "+data) }
	original := state()
	logIn := func() string {
		address, _, _ := strings.Cut(strings.Fields(m.sh("ip -o -4 address show " + m.waitDHCP()))[3], "/")
		out, _ := user.ssh("owner@"+address,
			"echo $(id -un) $(id -u) $PWD $(sudo -n id -u)").CombinedOutput() // the output has the error
		return string(out)
	}
	const loggedIn = "owner 1000 /home/owner 0"
	assert.Contains(t, logIn(), loggedIn)
	bootInto := func(version string) {
		m.reboot()
		m.waitReady()
		if m.bootReport().Slot == "active" {
			m.waitGood()
		}
		require.Equal(t, version, m.version())
		assert.Equal(t, "# "+version, m.sh("sort -u /opt/vendor/agent /etc/modprobe.d/nic.conf "+
			"/etc/ssh/sshd_config.d/hardening.conf /etc/systemd/network/10-lan.network"))
		assert.Contains(t, logIn(), loggedIn, version)
		assert.Equal(t, original, state(), version)
		assert.Empty(t, m.bootReport().Problems)
		t.Log("the machine runs", version)
	}

	m.upgrade(v2)
	bootInto("v2")
	_, err := m.try("touch /opt/cni/a && rm /opt/cni/a && mkdir /opt/data")
	assert.ErrorContains(t, err, "Read-only file system")
	m.applyConfig(second, "done")
	m.upgrade(v3)
	bootInto("v3")

	t.Log("a key and a file of K3s change without a reboot")
	boots := m.Boots()
	m.applyConfig(strings.NewReplacer(`["`+user.publicKey+`"]`, "[]", ".d/second.yaml", "").Replace(second), "done")
	assert.Contains(t, logIn(), "Permission denied")
	assert.Equal(t, "#", m.sh("cat /etc/rancher/k3s/config.yaml"))
	m.applyConfig(second, "done")
	assert.Contains(t, logIn(), loggedIn)
	assert.Equal(t, "# v3", m.sh("cat /etc/rancher/k3s/config.yaml"))
	assert.Equal(t, boots, m.Boots())

	m.sh("muster os rollback --yes")
	bootInto("v2")
	boots = m.Boots()
	m.applyConfig(config("third", "false"), "halted")
	assert.Equal(t, boots+2, m.Boots(), "it has tried the configuration")
	assert.Equal(t, original, state())
	got := m.fileTree()
	t.Logf("compared %d attributes and hashes", len(got))
	assert.Empty(t, linesOnlyIn(got, want), "only on the machine with a history")
	assert.Empty(t, linesOnlyIn(want, got), "only on the fresh machine")
}

func linesOnlyIn(lines, others []string) string {
	return strings.Join(slices.DeleteFunc(slices.Clone(lines), func(l string) bool { return slices.Contains(others, l) }), "\n")
}

// disk builds a disk with an image from [system.push].
func (p pushedImage) disk(t *testing.T, name, config string) string {
	t.Helper()
	dir, err := layout.Write(t.TempDir(), empty.Index)
	require.NoError(t, err)
	require.NoError(t, dir.AppendImage(p.content))
	builtImages.Lock()
	builtImages.images[name] = osImage{layout: string(dir)}
	builtImages.Unlock()
	return system{name: name, arch: bareSystem.arch}.disk(t, name, config)
}

// applyConfig applies a configuration to a single-node site, and waits for its final state, across reboots.
func (m *machine) applyConfig(text, want string) {
	m.t.Helper()
	m.sh("cat >/run/next.yaml <<'END'\n" + text + "END\n" +
		"(muster config apply --yes /run/next.yaml; rm /run/next.yaml) </dev/null >/var/log/apply 2>&1 &")
	m.waitOutput(fallbackTimeout, "test -e /run/next.yaml || { cat /var/log/apply; echo ENDED; }", "ENDED")
	var progress struct{ State string }
	m.eventually(fallbackTimeout, "the configuration to be "+want, func() bool {
		return m.tryJSON("config status", &progress) && (progress.State == "done" || progress.State == "halted")
	})
	require.Equal(m.t, want, progress.State)
}

// documentedState returns the patterns of the paths in which, according to the guide, two machines may differ.
func documentedState(t testing.TB) (patterns []string) {
	t.Helper()
	guide, err := os.ReadFile(repoRoot + "/docs/guides/install.md")
	require.NoError(t, err)
	_, table, found := strings.Cut(string(guide), "| State | Paths |")
	require.True(t, found)
	table, _, _ = strings.Cut(table, "\n\n")
	for _, match := range regexp.MustCompile("`(/.*?)`").FindAllStringSubmatch(table, -1) {
		patterns = append(patterns, match[1])
	}
	return patterns
}

// fileTree describes everything that is not state: the type, mode, owner and target of each path, and the hash of each
// file. The read-only /usr and /boot are one line, which covers names and sizes. /etc/shadow is compared without the date.
func (m *machine) fileTree() []string {
	m.t.Helper()
	skipped := append(documentedState(m.t), "/proc", "/sys", "/dev", "/run", "/tmp", "/usr", "/boot")
	return strings.Split(m.sh(`systemctl is-system-running --wait
find / /usr/local /usr/libexec/kubernetes /run/muster-keys \( -path '`+strings.Join(skipped, "' -o -path '")+`' \) -prune -o \
	-printf '%p %M %U:%G %l\n' -type f ! -path /etc/shadow -fprint0 /run/tree
xargs -0 md5sum </run/tree
cut -d: -f1,2 /etc/shadow
echo /usr $(find /usr /boot -xdev ! -type d -printf '%p %M %U:%G %s %l\n' | sort | md5sum)`), "\n")
}

// sshUser has an SSH key and a known_hosts file.
type sshUser struct {
	t         *testing.T
	network   *vm.Network
	dir       string
	publicKey string
}

func newSSHUser(t *testing.T, network *vm.Network) *sshUser {
	t.Helper()
	u := &sshUser{t: t, network: network, dir: t.TempDir()}
	runCommand(t, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "person", "-f", u.path("key"))
	key, err := os.ReadFile(u.path("key.pub"))
	require.NoError(t, err)
	u.publicKey = strings.TrimSpace(string(key))
	// Without this file, ssh would use the home directory of the user running the test.
	config := fmt.Sprintf("IdentityFile %s\nIdentitiesOnly yes\nUserKnownHostsFile %s\nStrictHostKeyChecking accept-new\n",
		u.path("key"), u.path("known_hosts"))
	require.NoError(t, os.WriteFile(u.path("config"), []byte(config), 0o600))
	return u
}

func (u *sshUser) path(name string) string { return filepath.Join(u.dir, name) }

func (u *sshUser) ssh(target, script string) *exec.Cmd {
	return u.network.Command(u.t.Context(), "ssh", "-F", u.path("config"), "-o", "BatchMode=yes", target, script)
}
