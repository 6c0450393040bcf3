package osimage_test

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/testcache"
	"github.com/muster-edge/muster/upgrade/contract"
)

// treeWith returns a rootfs that adopt accepts, with further files.
func treeWith(t *testing.T, files map[string]string) string {
	t.Helper()
	root := t.TempDir()
	all := map[string]string{"boot/vmlinuz": "x", "usr/lib/systemd/systemd": "x", "usr/lib/os-release": "", "etc/group": ""}
	maps.Copy(all, files)
	for name, text := range all {
		path := filepath.Join(root, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, []byte(text), 0o755))
	}
	return root
}

// describeFile returns a file's content, or "-> TARGET" for a symlink.
func describeFile(t *testing.T, path string) string {
	t.Helper()
	if target, err := os.Readlink(path); err == nil {
		return "-> " + target
	}
	return readFile(t, path)
}

func TestAdopt_RemovesWhatNodesRefuse(t *testing.T) {
	adopt := adopter(t)
	const identity = "InitiatorName=4c5d0f7b2f8a4a0f9d2c1b7a5e3f6d81\n" + `{"PrivateKey": "k"}`
	files := map[string]string{".dockerenv": ""}
	table := readFile(t, "../../upgrade/contract/leftovers.go")
	for _, row := range regexp.MustCompile(`(?m)^\t\{"(\S+)", `).FindAllStringSubmatch(table, -1) {
		files[strings.ReplaceAll(row[1], "*", "rsa")] = identity
	}
	require.Contains(t, files, "etc/ssh/ssh_host_rsa_key")
	root := treeWith(t, files)
	require.NoError(t, os.Chmod(root, 0o700))
	refused := func() (names []string) {
		for _, v := range contract.Check(root, "linux/amd64") {
			if strings.Contains(v.Reason, "as the last step of the build") {
				names = append(names, v.Path[1:])
			}
		}
		return names
	}
	require.Subset(t, refused(), append(slices.Collect(maps.Keys(files)), ""))

	output, err := adopt(root)
	require.NoError(t, err, output)
	require.Equal(t, []string{"boot/initrd"}, refused(), "the fake muster builds no initrd")
}

func TestAdopt_RepairsLeftoversAndKeepsSettings(t *testing.T) {
	adopt := adopter(t)
	const otherMounts = "/dev/sr0 /media udf noauto 0 0\ntmpfs /srv tmpfs\nLABEL=data /bootleg ext4 defaults\n"
	kept := map[string]string{
		"etc/netbird/config.json":           `{"ManagementURL": {"Host": "netbird.example:443"}, "PrivateKey": ""}`,
		"etc/systemd/system/vendor.service": "[Unit]\n",
		"etc/ssl/certs/ca-certificates.crt": "-----BEGIN CERTIFICATE-----\n",
		"etc/agent/client.pem":              "-----BEGIN EC PRIVATE KEY-----\nMHcC\n",
		"etc/wireguard/wg0.conf":            "[Interface]\nPrivateKey = " + strings.Repeat("A", 43) + "=\n",
	}
	before := map[string]string{
		"etc/fstab":          "# old\nUUID=2f1c / ext4 ro 0 1\nUUID=AB /boot/efi vfat ro 0 1\nUUID=9a none swap sw 0 0\n" + otherMounts,
		"etc/selinux/config": "SELINUX=enforcing\n",
		"var/run/agent/pid":  "1",
		"var/log/dpkg.log":   "x",
		"usr/sbin/nvme":      "x",
	}
	after := map[string]string{
		"etc/fstab": "# old\n# UUID=2f1c / ext4 ro 0 1\n# UUID=AB /boot/efi vfat ro 0 1\nUUID=9a none swap sw,nofail 0 0\n" +
			otherMounts,
		"etc/selinux/config": "SELINUX=permissive\n",
		"var/run":            "-> /run",
		"etc/nvme/hostnqn":   "",
	}
	maps.Copy(before, kept)
	maps.Copy(after, kept)
	root := treeWith(t, before)
	for range 2 {
		output, err := adopt(root)
		require.NoError(t, err, output)
		for name, want := range after {
			require.Equal(t, want, describeFile(t, filepath.Join(root, name)), name)
		}
		require.NoFileExists(t, root+"/var/log/dpkg.log")
		require.NoFileExists(t, root+"/etc/iscsi/initiatorname.iscsi")
		require.Contains(t, output, "warning: /etc/agent/client.pem")
		require.Contains(t, output, "warning: /etc/wireguard/wg0.conf")
		require.NotContains(t, output, "ca-certificates.crt")
	}
}

func TestAdopt_KeepsIdentityOfBuildHost(t *testing.T) {
	adopt := adopter(t)
	host := treeWith(t, map[string]string{"var/lib/tailscale/tailscaled.state": "key", "run/systemd/system/a.service": ""})
	output, err := adopt(host)
	require.Error(t, err)
	require.Contains(t, output, "running system")

	root := treeWith(t, map[string]string{"var/empty": ""})
	require.NoError(t, os.Symlink(host+"/var/lib", root+"/var/lib"))
	output, err = adopt(root)
	require.NoError(t, err, output)
	require.FileExists(t, host+"/var/lib/tailscale/tailscaled.state")
}

func TestStorageNames_AreStableAndUnique(t *testing.T) {
	const script, iscsi = "adopted/usr/lib/muster/storage-names", "iscsi/initiatorname.iscsi"
	testcache.DependOn(t, script)
	machine := func(id, initiator string) map[string]string {
		names := map[string]string{"machine-id": id, iscsi: initiator, "nvme/hostnqn": "", "nvme/hostid": "", "hostid": ""}
		etc := treeWith(t, names) + "/"
		out, err := exec.Command("sh", script, etc+"machine-id /nowhere", etc+iscsi, etc+"nvme/hostnqn",
			etc+"nvme/hostid", etc+"hostid", etc+"boot/hostid").CombinedOutput()
		require.NoError(t, err, "%s", out)
		require.NoFileExists(t, etc+"boot/hostid")
		for name := range names {
			names[name] = readFile(t, etc+name)
		}
		return names
	}
	const one, other = "4c5d0f7b2f8a4a0f9d2c1b7a5e3f6d81", "4c5d0f7b2f8a4a0f9d2c1b7a5e3f6d82"
	names := machine(one, "")
	require.Regexp(t, `\nInitiatorName=iqn\.2016-04\.com\.open-iscsi:[0-9a-f]{12}\n$`, names["iscsi/initiatorname.iscsi"])
	require.Regexp(t, `^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-8[0-9a-f]{3}-[0-9a-f]{12}\n$`, names["nvme/hostid"])
	require.Equal(t, "nqn.2014-08.org.nvmexpress:uuid:"+names["nvme/hostid"], names["nvme/hostnqn"])
	require.Len(t, names["hostid"], 4)
	require.Equal(t, names, machine(one, ""), "after a reboot, which has a new /etc")
	require.Equal(t, machine(other, ""), machine(other, names[iscsi]), "a disk that was cloned")
	for name, text := range machine(other, "") {
		require.NotEqual(t, names[name], text, name)
	}
	const chosen = "InitiatorName=iqn.2020-01.com.example:box\n"
	require.Equal(t, chosen, machine(one, chosen)[iscsi])
}

func TestAdopt_WarnsOfMachineSpecificNICConfig(t *testing.T) {
	adopt := adopter(t)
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
		output, err := adopt(treeWith(t, map[string]string{c.file: c.text}))
		require.NoError(t, err, output)
		require.Equal(t, c.noted, strings.Contains(output, "would have no network"), name)
	}
}

func TestNameResolution_KeepsManagedResolvConf(t *testing.T) {
	const script, stubResolver = "adopted/usr/lib/muster/name-resolution", "../run/systemd/resolve/stub-resolv.conf"
	testcache.DependOn(t, script)
	for name, c := range map[string]struct {
		link, text string
		programs   []string
		resolved   bool
		want       string
	}{
		"static DNS server": {
			text: "nameserver 192.0.2.1\n", resolved: true, want: "nameserver 192.0.2.1\n",
		},
		"Docker's embedded resolver": {
			text: "nameserver 127.0.0.11\n", resolved: true, want: "-> " + stubResolver,
		},
		"empty, for a DHCP client": {programs: []string{"sbin/dhclient"}, want: ""},
		"empty, no DHCP client":    {want: ""},
		"NetworkManager's": {
			link:     "/run/NetworkManager/resolv.conf",
			programs: []string{"usr/sbin/NetworkManager"},
			want:     "-> /run/NetworkManager/resolv.conf",
		},
		"link to a missing NetworkManager": {link: "/run/NetworkManager/resolv.conf", want: ""},
		"link to resolvconf via /var": {
			link:     "/var/run/resolvconf/resolv.conf",
			programs: []string{"sbin/resolvconf"},
			want:     "-> /var/run/resolvconf/resolv.conf",
		},
		"WSL's": {
			link: "/mnt/wsl/resolv.conf", resolved: true, want: "-> " + stubResolver,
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
		for range 2 {
			out, err := exec.Command("sh", script, root).CombinedOutput()
			require.NoError(t, err, "%s: %s", name, out)
			require.Equal(t, c.want, describeFile(t, root+"/etc/resolv.conf"), name)
			require.Equal(t, 1, strings.Count(readFile(t, root+"/etc/hosts"), "127.0.0.1 localhost\n"))
		}
	}
}
