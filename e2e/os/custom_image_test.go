package os_test

import (
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/contract"
)

// iscsiLoopback exports a RAM disk with the kernel's iSCSI target, and logs in to it with open-iscsi.
const iscsiLoopback = `set -e
modprobe iscsi_target_mod
name=iqn.2026-01.example:disk target=/sys/kernel/config/target
disk=$target/core/rd_mcp_0/disk portal=$target/iscsi/$name/tpgt_1
mkdir -p $disk $target/iscsi
echo rd_pages=256 >$disk/control
echo 1 >$disk/enable
mkdir -p $portal/lun/lun_0 $portal/np/127.0.0.1:3260
ln -s $disk $portal/lun/lun_0/disk
echo 0 >$portal/attrib/authentication
echo 1 >$portal/attrib/generate_node_acls
echo 1 >$portal/enable
iscsiadm --mode discovery --type sendtargets --portal 127.0.0.1 --login
udevadm wait --timeout 60 /dev/disk/by-path/ip-127.0.0.1:3260-iscsi-$name-lun-0`

// buildContainerfile builds version v2 from a Containerfile with buildah, converts it and pushes it. The build argument MUSTER is
// the small test image.
func buildContainerfile(t *testing.T, context, containerfile string) pushedImage {
	t.Helper()
	runCommand(t, repoRoot+"/e2e/os/prepare", "buildah")
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(dir+"/Containerfile", []byte(containerfile), 0o600))
	// buildah takes a layout only by a relative path, which also names the image.
	require.NoError(t, os.Symlink(bareSystem.image(t).layout, dir+"/muster"))
	build := exec.CommandContext(t.Context(), "buildah", "--root", dir+"/storage", "--runroot", dir+"/run",
		"--storage-driver", "vfs", "build", "--isolation", "chroot", "--file", dir+"/Containerfile",
		"--build-arg", "MUSTER=oci:muster", "--build-arg", "VERSION=v2", "--tag", "oci:"+dir+"/built", context)
	build.Dir = dir
	out, err := build.CombinedOutput()
	require.NoError(t, err, "%s", out)
	muster, err := musterBinary()
	require.NoError(t, err)
	runCommand(t, muster, "image", "convert", "ocifile:"+dir+"/built", "--out", dir+"/layout")
	return pushImage(t, loadImage(t, dir+"/layout"), strings.ToLower(testName(t))+":v2", "v2")
}

// The steps are those of docs/guides/os-image.md.
func TestLongContainerfile_ExtendsImage(t *testing.T) {
	parallel(t)
	context := t.TempDir()
	require.NoError(t, os.WriteFile(context+"/till.conf", []byte("added"), 0o600))
	v2 := buildContainerfile(t, context, `ARG MUSTER
FROM $MUSTER
RUN apt-get update && apt-get install -y cron && apt-get dist-clean
RUN apt-get update && apt-get purge -y 'linux-image-*' && \
    INITRD=No apt-get install -y `+cloudKernel+` && apt-get dist-clean
COPY till.conf /etc/
COPY till.conf /opt/vendor/
RUN echo MaxAuthTries 4 >/etc/ssh/sshd_config.d/hardening.conf && ssh-keygen -A
RUN echo pcie_aspm=off >>/usr/lib/muster/cmdline
RUN echo nbd >>/usr/lib/muster/initrd-modules
ARG VERSION
LABEL org.opencontainers.image.version=$VERSION
RUN /usr/lib/muster/adopt / $VERSION
`)

	// An upgrade is the harder case, because the machine already has the state of another image.
	m := startFormed(t, vm.Options{})
	_, err := m.try("modinfo iscsi_target_mod")
	require.Error(t, err, "only Debian's whole kernel has the module")
	const listHostKeys = "systemctl start ssh-host-keys && sha256sum /etc/ssh/ssh_host_*_key"
	hostKeys := m.sh(listHostKeys)
	m.upgrade(v2)
	m.rebootWith("muster node reboot")
	m.waitReady()
	m.waitGood()
	require.Equal(t, "v2", m.version())
	require.Equal(t, "v2", m.state().Slots["active"].Version)
	require.Equal(t, "active", m.sh("systemctl is-active cron"))
	require.Equal(t, "added", m.sh("cat /etc/till.conf"))
	require.Equal(t, "added", m.sh("cat /opt/vendor/till.conf"))
	require.Equal(t, "maxauthtries 4", m.sh("sshd -G | grep maxauthtries"))
	require.Equal(t, hostKeys, m.sh(listHostKeys), "adopt must remove the keys of the build")
	m.sh("grep -w localhost /etc/hosts")
	// /etc/resolv.conf must list the servers of systemd-resolved, and the network's DHCP server names none.
	m.sh("resolvectl dns " + m.waitDHCP() + " " + vm.Host.String())
	m.waitOutput(shellTimeout, "grep ^nameserver /etc/resolv.conf", vm.Host.String())
	require.Contains(t, m.sh("cat /proc/cmdline"), "pcie_aspm=off")
	m.sh("test -d /sys/module/nbd")
	t.Log(m.sh(iscsiLoopback))
	require.Regexp(t, `^iqn\.2016-04\.com\.open-iscsi:[0-9a-f]{12}$`,
		m.sh("cat /sys/class/iscsi_session/session*/initiatorname"), "the machine must have its own name")
	require.Empty(t, m.sh("systemctl --failed --no-legend"))
}

func TestLongContainerfile_AdoptsPlainDebian(t *testing.T) {
	parallel(t)
	tree := filepath.Join(t.TempDir(), "debian")
	runCommand(t, repoRoot+"/e2e/os/foreign", "trixie", "networkd", tree, "debian")
	_, code := tryImage(t, buildContainerfile(t, tree, `ARG MUSTER
FROM $MUSTER AS muster
FROM scratch
COPY . /
ARG VERSION
RUN --mount=type=bind,from=muster,target=/mnt /mnt/usr/lib/muster/adopt / $VERSION
`))
	require.Zero(t, code)
}

func TestOSImage_MatchesPackageDatabase(t *testing.T) {
	root := bareSystem.image(t).root
	assert.Empty(t, contract.Notes(root, boot.NewLayout(nil)))
	sources := checkPackageDatabase(t, root)
	// Scanners look up advisories by source package.
	assert.Subset(t, slices.Collect(maps.Values(sources)), []string{"linux", "grub2", "shim"})
	// The guides run these on nodes.
	for _, tool := range []string{"curl", "nano", "ping", "socat", "sudo", "../sbin/cryptsetup", "../sbin/smartctl"} {
		assert.FileExists(t, filepath.Join(root, "usr/bin", tool))
	}
}

// Nodes refuse a release that changes one of these numbers, so the test repeats those that own persistent files.
func TestOSImage_HasFixedUIDsAndGIDs(t *testing.T) {
	root := bareSystem.image(t).root
	ids := func(fields int, files ...string) (all []string) {
		for _, file := range files {
			for _, line := range readLines(t, file) {
				if entry := strings.Split(line, ":"); len(entry) == fields {
					all = append(all, entry[0]+":"+entry[2])
				}
			}
		}
		return all
	}
	fixed, debian := repoRoot+"/deploy/os/accounts", root+"/usr/share/base-passwd/"
	users, groups := ids(7, root+"/etc/passwd"), ids(4, root+"/etc/group")
	assert.ElementsMatch(t, ids(7, fixed, debian+"passwd.master"), users)
	assert.ElementsMatch(t, append(ids(4, fixed, debian+"group.master"), "admin:900"), groups)
	assert.Contains(t, users, "_chrony:100")
	assert.Subset(t, groups, []string{"_chrony:102", "systemd-journal:999"})
}

// unpackagedBinaries are the programs that deploy/os and the test variants add to Debian's.
var unpackagedBinaries = []string{"/usr/bin/muster", "/usr/bin/k3s", "/usr/bin/helm", "/usr/lib/muster/muster-init"}

// checkPackageDatabase compares dpkg's database with the files below root, in both directions. It returns the source
// package of each package.
func checkPackageDatabase(t *testing.T, root string) map[string]string {
	t.Helper()
	query := func(args ...string) string {
		out, err := exec.Command("dpkg-query", append([]string{"--admindir", root + "/var/lib/dpkg"}, args...)...).Output()
		require.NoError(t, err, "dpkg-query %s", args)
		return string(out)
	}
	sources, owned := map[string]string{}, map[string]bool{}
	var versions []string
	for line := range strings.Lines(query("--show", "--showformat", "${Package} ${Version} ${source:Package}\n")) {
		fields := strings.Fields(line)
		sources[fields[0]] = fields[2]
		versions = append(versions, fields[0]+" "+fields[1])
	}

	lists, err := filepath.Glob(root + "/var/lib/dpkg/info/*.list")
	require.NoError(t, err)
	require.Len(t, lists, len(sources))
	for _, list := range lists {
		files := 0
		for _, path := range readLines(t, list) {
			info, err := os.Lstat(root + path)
			require.NoError(t, err, "listed in %s", list)
			if !info.IsDir() {
				files++
			}
			owned[path] = true
		}
		assert.Positive(t, files, "%s: the image has nothing of this package", filepath.Base(list))
	}

	for _, word := range strings.Fields(query("--show", "--showformat", "${Conffiles}\n")) {
		if filepath.IsAbs(word) {
			assert.True(t, owned[word], "the configuration file %s is missing", word)
		}
	}

	require.NoError(t, filepath.WalkDir(root, func(file string, entry fs.DirEntry, err error) error {
		if path := strings.TrimPrefix(file, root); err == nil && entry.Type().IsRegular() && isBinary(t, file) {
			assert.True(t, owned[path] || slices.Contains(unpackagedBinaries, path), "no package owns %s", path)
		}
		return err
	}))

	var recorded []string
	for _, line := range readLines(t, root+"/usr/lib/muster/packages") {
		recorded = append(recorded, strings.Join(strings.Fields(line)[:2], " "))
	}
	assert.ElementsMatch(t, versions, recorded, "/usr/lib/muster/packages")
	return sources
}

// isBinary reports whether a file is an ELF or PE binary: a program, library, module, kernel or boot loader.
func isBinary(t *testing.T, path string) bool {
	t.Helper()
	file, err := os.Open(path)
	require.NoError(t, err)
	defer file.Close()
	magic := make([]byte, 4)
	_, _ = file.Read(magic) // a shorter file matches neither
	return string(magic) == "\x7fELF" || string(magic[:2]) == "MZ"
}

func readLines(t *testing.T, path string) []string {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return strings.Split(strings.TrimSpace(string(text)), "\n")
}
