package contract

import (
	"crypto/sha256"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/image"
)

// untidyTree returns a tree with the leftovers of `docker build` and of a cloned machine.
func untidyTree(t *testing.T) string {
	root := completeTree(t, buildInit(t))
	for name, body := range map[string]string{
		"etc/fstab":                        "# old\nUUID=2f1c / ext4 errors=remount-ro 0 1\nUUID=ABCD-1234 /boot/efi vfat umask=0077 0 1\nUUID=9a8b none swap sw 0 0\n/dev/sr0 /media udf noauto 0 0\ntmpfs /srv tmpfs\n",
		"etc/resolv.conf":                  "",
		"etc/selinux/config":               "# enforcing or not\nSELINUX=enforcing\nSELINUXTYPE=targeted\n",
		"etc/hosts":                        "",
		"etc/hostname":                     "buildkitsandbox\n",
		"etc/machine-id":                   "4c5d0f7b2f8a4a0f9d2c1b7a5e3f6d81\n",
		"etc/ssh/ssh_host_rsa_key":         "PRIVATE",
		"etc/ssh/ssh_host_rsa_key.pub":     "PUBLIC",
		"etc/ssh/sshd_config":              "",
		".dockerenv":                       "",
		"var/lib/systemd/random-seed":      "seed",
		"usr/local/bin/tool":               "x",
		"usr/local/share/x/y":              "x",
		"usr/lib/systemd/systemd-resolved": "x",
		"usr/lib/systemd/system/multi-user.target.wants/systemd-resolved.service": "x",
	} {
		path := filepath.Join(root, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, []byte(body), 0o755))
	}
	require.NoError(t, os.Chmod(root, 0o700))
	return root
}

func TestTidy_RemovesLeftoversOfOtherMachines(t *testing.T) {
	systemtest.Needs(t, "root")
	root := untidyTree(t)
	before := listTree(t, root)
	noted, err := Notes(root)
	require.NoError(t, err)
	require.Equal(t, before, listTree(t, root), "inspection must not modify the rootfs")
	var paths []string
	for _, n := range noted {
		paths = append(paths, n.Path)
	}
	require.Equal(t, []string{
		"/", "/.dockerenv", "/etc/hostname", "/etc/machine-id", "/var/lib/systemd/random-seed", "/etc/ssh/ssh_host_*",
		"/etc/resolv.conf", "/etc/hosts", "/etc/fstab", "/etc/selinux/config", "/usr/lib/systemd/system",
		"/usr/local/bin/tool",
	}, paths)
	require.Contains(t, noted[len(noted)-1].Text, "(2 files); install to /usr")

	tidied, err := Tidy(root, nil)
	require.NoError(t, err)
	require.Len(t, tidied, len(noted))
	require.Empty(t, Check(root, "linux/amd64"))
	after := listTree(t, root)
	for _, name := range []string{
		".dockerenv", "etc/hostname", "etc/ssh/ssh_host_rsa_key", "etc/ssh/ssh_host_rsa_key.pub",
		"var/lib/systemd/random-seed",
	} {
		require.NotContains(t, after, name)
	}
	require.Equal(t, "-> "+stubResolver, after["etc/resolv.conf"])
	require.Equal(t, "127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n", after["etc/hosts"])
	require.Empty(t, after["etc/machine-id"])
	require.Equal(t,
		"# old\n# UUID=2f1c / ext4 errors=remount-ro 0 1\n# UUID=ABCD-1234 /boot/efi vfat umask=0077 0 1\n"+
			"UUID=9a8b none swap sw,nofail 0 0\n/dev/sr0 /media udf noauto 0 0\ntmpfs /srv tmpfs\n", after["etc/fstab"])
	require.Equal(t, "-> ../"+sshKeysUnit, after["usr/lib/systemd/system/multi-user.target.wants/"+sshKeysUnit])
	require.Equal(t, "# enforcing or not\nSELINUX=permissive\nSELINUXTYPE=targeted\n", after["etc/selinux/config"])
	info, err := os.Stat(root)
	require.NoError(t, err)
	require.EqualValues(t, 0o755, info.Mode().Perm())

	again, err := Notes(root)
	require.NoError(t, err)
	require.Len(t, again, 2, "notes without an automatic fix remain: %v", again)
}

func TestContractCheck_ReportsProblemsWithoutAutomaticFix(t *testing.T) {
	systemtest.Needs(t, "root")
	exe := buildInit(t)
	for name, c := range map[string]struct {
		spoil      func(root string) error
		path, text string
	}{
		"a disk that a machine may lack": {func(root string) error {
			return os.WriteFile(root+"/etc/fstab",
				[]byte("LABEL=data /srv/data ext4 defaults 0 2\nLABEL=more /srv/more ext4 nofail\n"), 0o600)
		}, "/etc/fstab", "LABEL=data on /srv/data, so a machine without that disk always boots into emergency mode"},
		"/home is a symlink": {func(root string) error {
			return os.Rename(root+"/home", root+"/var/home")
		}, "/home", "is a symlink to var/home"},
		"rootfs not owned by root": {
			func(root string) error { return os.Lchown(root+"/usr/bin", 1000, 1000) },
			"/usr/bin", "is owned by UID 1000",
		},
	} {
		root := completeTree(t, exe)
		require.NoError(t, c.spoil(root))
		if c.path == "/home" {
			require.NoError(t, os.Symlink("var/home", root+"/home"))
		}
		missing := Check(root, "linux/amd64")
		require.Len(t, missing, 1, name)
		require.Equal(t, c.path, missing[0].Path)
		require.Contains(t, missing[0].Reason, c.text)
	}
}

func TestTidy_KeepsManagedResolvConf(t *testing.T) {
	systemtest.Needs(t, "root")
	for name, c := range map[string]struct {
		link, text string
		programs   []string
		resolved   bool
		want       string
		noted      bool
	}{
		"static DNS server": {
			text: "nameserver 192.0.2.1\n", resolved: true, want: "nameserver 192.0.2.1\n",
		},
		"Docker's embedded resolver": {
			text: "nameserver 127.0.0.11\n", resolved: true, want: "-> " + stubResolver, noted: true,
		},
		"empty, for a DHCP client": {programs: []string{"sbin/dhclient"}, want: ""},
		"empty, no DHCP client":    {want: "", noted: true},
		"NetworkManager's": {
			link:     "/run/NetworkManager/resolv.conf",
			programs: []string{"usr/sbin/NetworkManager"},
			want:     "-> /run/NetworkManager/resolv.conf",
		},
		"link to a missing NetworkManager": {link: "/run/NetworkManager/resolv.conf", want: "", noted: true},
		"link to resolvconf via /var": {
			link:     "/var/run/resolvconf/resolv.conf",
			programs: []string{"sbin/resolvconf"},
			want:     "-> /var/run/resolvconf/resolv.conf",
		},
		"WSL's": {
			link: "/mnt/wsl/resolv.conf", resolved: true, want: "-> " + stubResolver, noted: true,
		},
		"a file of the image": {
			link: "resolv.static", text: "nameserver 192.0.2.1\n", want: "-> resolv.static",
		},
	} {
		root := t.TempDir()
		for _, dir := range []string{"etc", "sbin", "usr/sbin", "usr/lib/systemd/system/a.wants"} {
			require.NoError(t, os.MkdirAll(filepath.Join(root, dir), 0o755))
		}
		at := "etc/resolv.conf"
		if c.link != "" {
			require.NoError(t, os.Symlink(c.link, filepath.Join(root, at)))
			at = "etc/resolv.static"
		}
		files := append([]string{at}, c.programs...)
		if c.resolved {
			files = append(files, "usr/lib/systemd/system/a.wants/systemd-resolved.service")
		}
		for _, f := range files {
			text := "x"
			if f == at {
				text = c.text
			}
			require.NoError(t, os.WriteFile(filepath.Join(root, f), []byte(text), 0o755))
		}
		notes, err := Tidy(root, nil)
		require.NoError(t, err)
		require.Equal(t, c.want, listTree(t, root)["etc/resolv.conf"], name)
		require.Equal(t, c.noted,
			slices.ContainsFunc(notes, func(n Note) bool { return n.Path == "/etc/resolv.conf" }), name)
	}
}

func TestNotes_WarnsOfMachineSpecificNICConfig(t *testing.T) {
	for name, c := range map[string]struct {
		file, text string
		noted      bool
	}{
		"ifupdown": {
			"etc/network/interfaces", "auto lo\niface lo inet loopback\nallow-hotplug eth0\niface eth0 inet dhcp\n",
			true,
		},
		"ifupdown, a file of its own": {"etc/network/interfaces.d/eth0", "auto eth0\niface eth0 inet dhcp\n", true},
		"ifupdown, all interfaces": {
			"etc/network/interfaces", "auto /e*=lan\niface lan inet dhcp\n# was eth0\n", false,
		},
		"ifupdown, both names": {"etc/network/interfaces", "allow-hotplug eth0\nallow-hotplug enp1s0\n", false},
		"networkd": {
			"etc/systemd/network/lan.network", "[Match]\nName=eth0\n[Network]\nDHCP=yes\n", true,
		},
		"networkd, both names": {"etc/systemd/network/lan.network", "[Match]\nName=en* eth0\n", false},
		"networkd, all links": {
			"etc/systemd/network/lan.network", "[Match]\nName=*\n[Network]\n# eth1\n", false,
		},
		"netplan": {
			"etc/netplan/50-cloud-init.yaml", "network:\n  ethernets:\n    eth0:\n      dhcp4: true\n", true,
		},
		"netplan, all interfaces": {
			"etc/netplan/50-cloud-init.yaml", "network:\n  ethernets:\n    eth0:\n      match: {name: \"e*\"}\n", false,
		},
		"NetworkManager": {
			"etc/NetworkManager/system-connections/lan.nmconnection", "[connection]\ninterface-name=eth0\n", true,
		},
		"networkd, build host's MAC address": {
			"etc/systemd/network/10-ens18.network", "[Match]\nPermanentMACAddress=bc:24:11:5e:0a:97\n[Network]\nDHCP=yes\n", true,
		},
		"netplan, build host's MAC address": {
			"etc/netplan/50-cloud-init.yaml", "network:\n  ethernets:\n    ens18:\n      match:\n        macaddress: \"bc:24:11:5e:0a:97\"\n", true,
		},
	} {
		root := t.TempDir()
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(root, c.file)), 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(root, c.file), []byte(c.text), 0o600))
		notes, err := Notes(root)
		require.NoError(t, err)
		require.Equal(t, c.noted,
			slices.ContainsFunc(notes, func(n Note) bool { return strings.Contains(n.Text, "would have no network") }), name)
	}
}

func TestNotes_WarnsOfFirewallThatBlocksMesh(t *testing.T) {
	for text, noted := range map[string]bool{
		"type filter hook input priority 0; policy drop;":                        true,
		"type filter hook input priority 0; policy drop;\nudp dport 4847 accept": false,
		"type filter hook input priority 0; policy accept;":                      false,
	} {
		root := t.TempDir()
		writeFile(t, root, "etc/nftables.conf", text)
		wants := "etc/systemd/system/sysinit.target.wants/nftables.service"
		writeFile(t, root, wants, "[Service]")
		notes, err := Notes(root)
		require.NoError(t, err)
		named := slices.ContainsFunc(notes, func(n Note) bool { return n.Path == "/etc/nftables.conf" })
		require.Equal(t, noted, named, text)
	}
}

func TestTidy_UpdatesHashOfSameSizeReplacement(t *testing.T) {
	systemtest.Needs(t, "root")
	const before = "/swapfile  none  swap  defaults   0   0\n"
	root := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(root, "etc"), 0o755))
	sums := image.Sums{}
	require.NoError(t, image.Patch(root, sums, fileChange(fstab, before)))

	_, err := Tidy(root, sums)
	require.NoError(t, err)
	after, err := os.ReadFile(filepath.Join(root, fstab))
	require.NoError(t, err)
	require.NotEqual(t, before, string(after))
	require.Len(t, after, len(before))
	want := sha256.Sum256(after)
	require.Equal(t, want[:], sums.Lookup(filepath.Join(root, fstab)))
}
