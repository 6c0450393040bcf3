package steps

import (
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twpayne/go-vfs/v5"

	"github.com/muster-edge/muster/internal/systemtest"
)

const testKey = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJdD7y3aLq454yWBdwLWbieU1ebz9/cu7/QEXn9OIeZJ x"

// dryRunTests pairs stages with the expected users, network files and failures.
var dryRunTests = map[string]struct {
	stages   string
	people   []User
	networks []string
	failed   []string
}{
	"a key, a password, both, none": {
		stages: `{boot: [{users: {a: {ssh_authorized_keys: ["` + testKey + `"]}, b: {passwd: x}, c: {passwd: $6$x, groups: [admin],
			ssh_authorized_keys: ["github:c"]}, d: {}}}]}`,
		people: []User{
			{Name: "a", SSHKey: true, Shell: "/bin/sh"},
			{Name: "b", SSHPassword: true, ConsolePassword: true, Shell: "/bin/sh"},
			{Name: "c", SSHKey: true, SSHPassword: true, ConsolePassword: true, Admin: true, Shell: "/bin/sh"},
		},
	},
	"a key for nobody": {
		stages: `{boot: [{name: keys, authorized_keys: {a: ["` + testKey + `"]}}]}`,
		failed: []string{"stage boot, keys: user a not found"},
	},
	"a home in the image, which is read-only": {
		stages: `{boot: [{users: {a: {homedir: /data/a, ssh_authorized_keys: ["` + testKey + `"]}, b: {passwd: x, homedir: /srv/b}}}]}`,
		people: []User{{Name: "b", SSHPassword: true, ConsolePassword: true, Shell: "/bin/sh"}},
	},
	"a home on a disk that the configuration mounts": {
		stages: `{rootfs: [{environment_file: /run/cos/custom-layout.env, environment: {VOLUMES: "LABEL=DATA:/data"}}],
			boot: [{users: {a: {homedir: /data/a, ssh_authorized_keys: ["` + testKey + `"]}}}]}`,
		people: []User{{Name: "a", SSHKey: true, Shell: "/bin/sh"}},
	},
	"a user whose name a service of the image has": {
		stages: `{boot: [{users: {backup: {ssh_authorized_keys: ["` + testKey + `"]}}}]}`,
	},
	"a home without its first slash": {
		stages: `{boot: [{users: {a: {homedir: home/a, ssh_authorized_keys: ["` + testKey + `"]}}}]}`,
		people: []User{{Name: "a", SSHKey: true, Shell: "/bin/sh"}},
	},
	"who is an administrator by the first group": {
		stages: `{boot: [{users: {admin: {passwd: x}, b: {passwd: x, primary_group: admin}}}]}`,
		people: []User{
			{Name: "admin", SSHPassword: true, ConsolePassword: true, Admin: true, Shell: "/bin/sh"},
			{Name: "b", SSHPassword: true, ConsolePassword: true, Admin: true, Shell: "/bin/sh"},
		},
	},
	"an owner and a group of the image": {
		stages: `{boot: [{files: [{path: /etc/systemd/network/wg0.netdev, permissions: 0640, ownerstring: "root:systemd-network"}],
			users: {a: {passwd: x, primary_group: users, groups: [sudo]}, b: {ssh_authorized_keys: ["` + testKey + `"], groups: [sudo]}}}]}`,
		people: []User{
			{Name: "a", SSHPassword: true, ConsolePassword: true, Admin: true, Shell: "/bin/sh"},
			{Name: "b", SSHKey: true, Shell: "/bin/sh"},
		},
	},
	"a group that is not there": {
		stages: `{boot: [{users: {a: {passwd: x, primary_group: docker}}}]}`,
		failed: []string{"stage boot: create user a: group docker does not exist"},
	},
	"a name that would be a second line": {
		stages: `{boot: [{users: {"a:x:0:0::/:/bin/sh\nb": {passwd: x}, c: {passwd: x, homedir: "/:/bin/sh\nd:x:0:0::/"}}}]}`,
		failed: []string{
			"stage boot: create user a:x:0:0::/:/bin/sh\nb: the name may contain only letters, digits, dots, hyphens and underscores",
			"stage boot: create user c: the home directory, shell or comment contains a colon or a newline",
		},
	},
	"nologin shell": {stages: `{boot: [{users: {a: {passwd: x, shell: /usr/sbin/nologin}}}]}`},
	"root, whom SSH takes by key alone": {
		stages: `{boot: [{users: {root: {passwd: x}}}]}`,
		people: []User{{Name: "root", ConsolePassword: true, Admin: true, Shell: "/bin/bash"}},
	},
	"a file first, and then its owner": {
		stages: `{boot: [{files: [{path: /home/a/.profile, permissions: 0600}], users: {a: {passwd: x}}}]}`,
		people: []User{{Name: "a", SSHPassword: true, ConsolePassword: true, Shell: "/bin/sh"}}, // must not become root
	},
	"keys by a file that its user may not read": {
		stages: `{initramfs: [{users: {a: {}}}], boot: [{files: [{path: /home/a/.ssh/authorized_keys, permissions: 0600, content: "` +
			testKey + `"}]}]}`,
		failed: []string{"sshd will ignore the keys of a: a cannot read /home/a/.ssh/authorized_keys"},
	},
	"keys by a file": {
		stages: `{initramfs: [{users: {a: {}}}], boot: [{files: [{path: /home/a/.ssh/authorized_keys, permissions: 0600, ownerstring: "a:a", content: "` +
			testKey + `"}], directories: [{path: /home/a/.ssh, permissions: 0755}]}]}`,
		people: []User{{Name: "a", SSHKey: true, Shell: "/bin/sh"}},
	},
	"keys in a home that everybody may write to": {
		stages: `{boot: [{directories: [{path: /home/a, permissions: 0777}], users: {a: {ssh_authorized_keys: ["` + testKey + `"]}}}]}`,
		failed: []string{"sshd will ignore the keys of a: /home/a is writable by other users"},
	},
	"files that cannot be": {
		stages: `{boot: [{files: [{path: /etc/passwd/x}, {path: /etc}, {path: /etc/a, encoding: b64, content: "?"}, {path: /etc/b, ownerstring: anna}]}]}`,
		failed: []string{
			"stage boot: set owner of /etc/b: anna does not exist",
			"stage boot: /etc/passwd/x: not a directory",
			"stage boot: /etc: is a directory",
			"stage boot: failed decoding content with encoding b64: unable to decode base64: \"illegal base64 data at input byte 0\"",
		},
	},
	"lists that are none": {
		stages: `{boot: [{files: [{path: /etc/passwd, content: "a:x:0\n\n:"}, {path: /etc/group, content: "admin:x:1"}], users: {a: {passwd: x, groups: [admin]}}}]}`,
		people: []User{{Name: "a", SSHPassword: true, ConsolePassword: true, Shell: "/bin/sh"}},
	},
	// systemd#13516, netplan#614: users copy the mode that netplan requires, and the NIC falls back to DHCP.
	"a fixed address that systemd-networkd may not read": {
		stages: `{initramfs: [{files: [{path: /etc/systemd/network/10-lan.network, permissions: 0600},
			{path: /etc/systemd/network/20-lan.network, permissions: 0640, ownerstring: "root:systemd-network"},
			{path: /etc/systemd/network/lan.link, permissions: 0600}, {path: /etc/netplan/lan.yaml, permissions: 0600},
			{path: /etc/systemd/resolved.conf.d/dns.conf, permissions: 0600}]}]}`,
		networks: []string{"/etc/systemd/network/20-lan.network", "/etc/netplan/lan.yaml"},
		failed: []string{
			"/etc/systemd/network/10-lan.network has no effect because systemd-network cannot read it; set permissions: 0644",
			"/etc/systemd/resolved.conf.d/dns.conf has no effect because systemd-resolve cannot read it; set permissions: 0644",
		},
	},
	"a file that only root reads, in a folder of its own": {
		stages: `{boot: [{files: [{path: /etc/x/y/key, permissions: 0400}, {path: /etc/x/y/other, permissions: 0400}]}]}`,
	},
}

func TestDryRun_ReportsLoginsAndFailures(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	for name, c := range dryRunTests {
		t.Run(name, func(t *testing.T) {
			found, err := parseStages(t, "  "+c.stages).DryRun()
			require.NoError(t, err)
			require.Equal(t, c.people, found.Users)
			require.Equal(t, c.networks, found.NetworkFiles)
			require.Equal(t, c.failed, found.Failures)
		})
	}
	left, err := os.ReadDir(os.TempDir())
	require.NoError(t, err)
	require.Empty(t, left)
}

// A dry run only simulates owners and modes. This test compares them with a real file system.
func TestDryRun_MatchesRealFileSystem(t *testing.T) {
	systemtest.Needs(t, "root")
	list := func(files vfs.FS, root string) string {
		var all strings.Builder
		require.NoError(t, filepath.WalkDir(root, func(file string, _ fs.DirEntry, err error) error {
			require.NoError(t, err)
			name := "/" + strings.TrimPrefix(strings.TrimPrefix(file, root), "/")
			info, err := files.Stat(name)
			require.NoError(t, err)
			uid, gid := fileOwner(files, name)
			fmt.Fprintln(&all, name, info.Mode(), uid, gid)
			return nil
		}))
		return all.String()
	}
	for name, c := range dryRunTests {
		t.Run(name, func(t *testing.T) {
			scratch, err := newScratchFS()
			require.NoError(t, err)
			defer scratch.remove()
			root := t.TempDir()
			machine := vfs.NewPathFS(vfs.OSFS, root)
			for _, f := range baseFiles {
				if f[1] == "" {
					require.NoError(t, os.Mkdir(filepath.Join(root, f[0]), 0o755))
				} else {
					require.NoError(t, os.WriteFile(filepath.Join(root, f[0]), []byte(f[1]), 0o600))
				}
			}
			stages := parseStages(t, "  "+strings.ReplaceAll(c.stages, "github:c", testKey))
			for _, stage := range []string{"initramfs", "boot"} {
				_ = Runner{FS: machine, Shell: &recordingShell{}}.RunStage(t.Context(), stage, stages) // some cases are expected to fail
				_ = Runner{FS: scratch, Shell: &recordingShell{}, dryRun: &DryRunResult{}}.RunStage(t.Context(), stage, stages)
			}
			require.Equal(t, list(machine, root), list(scratch, scratch.root.Name()))
		})
	}
}

// The configuration may be untrusted, and the dry run may happen on a user's laptop.
func TestDryRun_StaysInsideScratchDirectory(t *testing.T) {
	requests := 0
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests++ }))
	defer server.Close()
	around := t.TempDir()
	t.Setenv("TMPDIR", filepath.Join(around, "tmp"))
	require.NoError(t, os.Mkdir(os.TempDir(), 0o700))
	own := filepath.Join(around, "own")
	require.NoError(t, os.WriteFile(own, []byte("mine"), 0o644))
	up := strings.Repeat("/..", 20)
	c := parseStages(t, strings.NewReplacer("OWN", own, "UP", up, "URL", server.URL).Replace(`
  boot:
  - files:
    - {path: OWN, permissions: 0666, content: x}
    - {path: UPOWN, permissions: 0666, content: x}
    - {path: UPOWN-new, permissions: 0666, content: '{{ .Values.os.name }}{{ getHostByName "a.invalid" }}'}
    directories: [{path: UPOWN-folder}]
    users: {a: {homedir: UPOWN-home, ssh_authorized_keys: ["URL/key"]}}
    authorized_keys: {root: ["URL/key"]}
    commands: [touch OWN-command]
    if: touch OWN-if
    downloads: [{path: OWN-download, url: URL/file}]
    git: {url: URL/git, path: OWN-git}
    dns: {path: OWN, nameservers: [192.0.2.1]}
    ensure_entities: [{path: OWN, entity: "kind: user\nusername: b\n"}]
    delete_entities: [{path: OWN, entity: "kind: user\nusername: b\n"}]
    environment: {A: b}
    environment_file: UPOWN-environment
    hostname: stranger
    sysctl: {a.b: c}
    modules: [nothing]
    timesyncd: {NTP: x}
    systemctl: {enable: [x], overrides: [{service: UPOWN-unit, content: x}]}
    systemd_firstboot: {keymap: us}
    datasource: {providers: ["cdrom"], path: OWN-data}
    layout: {device: {path: OWN}, add_partitions: [{fsLabel: a, size: 1}]}
    unpack_images: [{source: URL/image, target: OWN-image}]
`))
	name, err := os.Hostname()
	require.NoError(t, err)
	_, err = c.DryRun()
	require.NoError(t, err)
	require.Zero(t, requests)
	text, err := os.ReadFile(own)
	require.NoError(t, err)
	require.Equal(t, "mine", string(text))
	entries, err := filepath.Glob(filepath.Join(around, "*"))
	require.NoError(t, err)
	require.Equal(t, []string{own, os.TempDir()}, entries)
	after, err := os.Hostname()
	require.NoError(t, err)
	require.Equal(t, name, after)
	require.Equal(t, []string{"1 command", "3 downloads", "2 units", "2 kernel settings", "2 ensure_entities changes", "1 partition"}, c.SkippedByDryRun())
}

func TestDryRun_RejectsOversizedInput(t *testing.T) {
	many := "  boot: [{files: [" + strings.Repeat("{path: /a}, ", maxDryRunSize+1) + "]}]"
	_, err := parseStages(t, many).DryRun()
	require.ErrorIs(t, err, errTooLarge)
	_, err = parseStages(t, "  boot: [{authorized_keys: {root: ["+strings.Repeat("a, ", 10*maxDryRunSize)+"]}}]").DryRun()
	require.ErrorIs(t, err, errTooLarge)
	_, err = parseStages(t, "  boot: [{files: [{path: "+strings.Repeat("/a", 20_000)+"}]}]").DryRun()
	require.ErrorIs(t, err, errTooLarge)
}

// File content may be a template, which could access the network and the environment.
func TestDryRun_RendersNoTemplateInAnyEncoding(t *testing.T) {
	t.Setenv("MUSTER_TEST", "secret")
	for _, encoding := range []string{"", "b64", "gzipped", "gz", "64bit", "plain"} {
		scratch, err := newScratchFS()
		require.NoError(t, err)
		defer scratch.remove()
		c := parseStages(t, `  {boot: [{files: [{path: /x/authorized_keys, encoding: "`+encoding+`", content: '{{ env "MUSTER_TEST" }}'}]}]}`)
		require.NoError(t, Runner{FS: scratch, dryRun: &DryRunResult{}}.RunStage(t.Context(), "boot", c))
		text, err := scratch.ReadFile("/x/authorized_keys")
		require.NoError(t, err)
		require.NotContains(t, string(text), "secret", encoding)
	}
}
