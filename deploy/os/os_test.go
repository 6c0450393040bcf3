// Package osimage_test checks the files in deploy/os without building an image. e2e/os boots one.
package osimage_test

import (
	"crypto/sha256"
	"debug/elf"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/internal/testcache"
)

// newTree creates the parts of a rootfs that the variants modify.
func newTree(t *testing.T) string {
	t.Helper()
	root := t.TempDir()
	put := func(path, text string, mode os.FileMode) {
		path = filepath.Join(root, path)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, []byte(text), mode))
	}
	put("boot/vmlinuz", strings.Repeat("kernel", 1<<17), 0o644)
	put("usr/lib/systemd/systemd", "#!/bin/sh\n", 0o755)
	put("usr/lib/muster/packages", "", 0o644)
	put("usr/lib/muster/grub/BOOTX64.EFI", "", 0o644)
	put("usr/lib/systemd/system/multi-user.target.wants/README", "", 0o644)
	put("usr/lib/systemd/system/muster.service", readFile(t, "../systemd/muster.service"), 0o644)
	put("usr/bin/k3s", "#!/bin/sh\n[ \"$1\" = --version ] && echo 'k3s version v1.36.3+k3s1 (abc)'\n", 0o755)
	self, err := os.ReadFile(os.Args[0])
	require.NoError(t, err)
	put("usr/bin/muster", string(self), 0o755)
	return root
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(text)
}

// applyVariant applies the variant to a new tree.
func applyVariant(t *testing.T, variant string) string {
	t.Helper()
	root := newTree(t)
	testcache.DependOn(t, "variants/"+variant)
	out, err := exec.Command("variants/"+variant, root).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return root
}

func TestOSVariants_ApplyAndAreDocumented(t *testing.T) {
	found, err := filepath.Glob("variants/*")
	require.NoError(t, err)
	require.NotEmpty(t, found)
	page := readFile(t, "../../docs/guides/os-image.md")
	for _, path := range found {
		name := filepath.Base(path)
		applyVariant(t, name)
		require.Contains(t, page, "`"+name+"`")
	}
}

func TestOSVariants_InjectTheirNamedFaults(t *testing.T) {
	file, err := elf.Open(filepath.Join(applyVariant(t, "wrong-arch"), "usr/bin/muster"))
	require.NoError(t, err)
	defer file.Close()
	require.Equal(t, elf.EM_AARCH64, file.Machine)

	k3s := filepath.Join(applyVariant(t, "k3s-dead"), "usr/bin/k3s")
	output, err := exec.Command(k3s, "--version").Output()
	require.NoError(t, err, "the driver must accept it as K3s")
	require.Equal(t, "k3s version v1.36.3+k3s1 (abc)\n", string(output))
	require.Error(t, exec.Command(k3s, "server").Run())

	require.Contains(t, readFile(t, filepath.Join(applyVariant(t, "agent-dead"), "usr/lib/systemd/system/muster.service")),
		"\nExecStart=/bin/false\n")

	for _, name := range []string{"hang", "panic"} {
		require.Contains(t, readFile(t, filepath.Join(applyVariant(t, name), "usr/lib/systemd/systemd")), "variant "+name)
	}

	head := readFile(t, filepath.Join(applyVariant(t, "broken-kernel"), "boot/vmlinuz"))
	require.True(t, strings.HasPrefix(head, "kernel"), "the header must be valid for GRUB")
	require.True(t, strings.HasPrefix(readFile(t, filepath.Join(applyVariant(t, "bad-kernel"), "boot/vmlinuz")), "xxxx"))
}

func TestOSImage_ContainsNoTestHooks(t *testing.T) {
	err := filepath.WalkDir("files", func(path string, entry os.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		require.NotContains(t, readFile(t, path), "fw_cfg", path)
		return nil
	})
	require.NoError(t, err)
	require.NotContains(t, readFile(t, "build")+readFile(t, "adopt"), "muster-test")
}

func TestOSImage_EnablesEveryUnit(t *testing.T) {
	build := readFile(t, "build") + readFile(t, "adopt")
	units, err := filepath.Glob("../systemd/*")
	require.NoError(t, err)
	for _, path := range units {
		switch unit := readFile(t, path); {
		case strings.HasSuffix(path, "-relay.service"):
			require.NotContains(t, build, filepath.Base(path), "relays are enabled by the user")
			require.Contains(t, unit, "[Install]")
		case strings.Contains(unit, "[Install]"):
			require.Contains(t, build, filepath.Base(path))
		case strings.Contains(readFile(t, "../systemd/muster.service"), "\nWants="+filepath.Base(path)):
		default:
			require.FileExists(t, strings.TrimSuffix(path, "service")+"timer", "no unit starts %s", path)
		}
	}
}

func TestNTPSources_TrustOnlyConfiguredServers(t *testing.T) {
	const script = "files/usr/lib/muster/ntp-sources"
	testcache.DependOn(t, script)
	const (
		step  = "etc/systemd/timesyncd.conf.d/10-yip.conf"
		dhcp  = "run/systemd/netif/state"
		lease = "DNS=10.0.0.2\nNTP=10.0.0.1\n"
		pool  = "pool 2.debian.pool.ntp.org iburst trust\n"
	)
	type files = map[string]string
	for name, tc := range map[string]struct {
		files files
		want  string
	}{
		"no server": {files{}, pool},
		"a step": {
			files{step: "[Time]\n#NTP=x\nNTP         = a b\nFallbackNTP = c\n"},
			"server a iburst trust\nserver b iburst trust\n",
		},
		"a static address": {
			files{"etc/systemd/network/10-lan.network": lease, dhcp: lease}, "server 10.0.0.1 iburst trust\n",
		},
		"a fallback":              {files{step: "NTP=a\nNTP=\nFallbackNTP=c\n"}, "server c iburst trust\n"},
		"no fallback":             {files{step: "FallbackNTP = \n"}, ""},
		"DHCP without a site":     {files{dhcp: lease}, pool + "server 10.0.0.1 iburst\n"},
		"DHCP on a new node":      {files{dhcp: lease, "run/chrony-muster/state.json": ""}, pool},
		"DHCP while a node boots": {files{dhcp: lease, "var/lib/systemd/timesync/clock": ""}, pool},
	} {
		root := t.TempDir()
		tc.files["bin/chronyc"] = "#!/bin/sh\n"
		for path, text := range tc.files {
			path = filepath.Join(root, path)
			require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
			require.NoError(t, os.WriteFile(path, []byte(text), 0o755))
		}
		run := exec.Command("sh", script, root)
		run.Env = []string{"PATH=" + root + "/bin:/usr/bin:/bin"}
		require.NoError(t, run.Run())
		require.Equal(t, tc.want, readFile(t, root+"/run/chrony-dhcp/muster.sources"), name)
	}
}

func TestAgentUnit_RestartsAfterPanic(t *testing.T) {
	unit := readFile(t, "../systemd/muster.service")
	require.Contains(t, unit, "RestartPreventExitStatus=2\n")
	require.Contains(t, unit, "\nWatchdogSec=", "a hung agent must be restarted")
	require.Contains(t, unit, "\nNotifyAccess=main\n", "systemd must accept the agent's notifications")
	require.Contains(t, unit, "Environment=GOTRACEBACK=crash\n",
		"else a panic ends with 2, as a wrong configuration does")
}

func TestAgentUnit_ConfinesOOMKillToAgent(t *testing.T) {
	unit := readFile(t, "../systemd/muster.service")
	require.Contains(t, unit, "\nMemoryMax=", "the agent's memory must be bounded")
	require.Contains(t, unit, "\nOOMPolicy=continue\n", "userspace WireGuard must survive an OOM kill")
	require.Contains(t, unit, "\nKillMode=process\n", "userspace WireGuard must survive an agent restart")
}

func TestOSLists_HaveNoDuplicates(t *testing.T) {
	comment := regexp.MustCompile(`#.*`)
	for _, list := range []string{"packages", "modules"} {
		seen := map[string]bool{}
		for _, word := range strings.Fields(comment.ReplaceAllString(readFile(t, list), "")) {
			require.False(t, seen[word], "%s has %s twice", list, word)
			seen[word] = true
		}
	}
}

func TestSSHHostKey_IsRegeneratedOnlyWhenIncomplete(t *testing.T) {
	bin := t.TempDir()
	// Fake ssh-keygen, which the test host may not have.
	require.NoError(t, os.WriteFile(filepath.Join(bin, "ssh-keygen"), []byte(`#!/bin/sh
for last; do :; done
if [ "$1" = -y ]; then grep -q '^whole' "$last"; exit; fi
[ ! -e "$last" ] || exit 1
echo "whole $$" > "$last"; echo public > "$last.pub"
`), 0o755))
	testcache.DependOn(t, "adopted/usr/lib/muster/ssh-host-keys")
	const name = "ssh_host_ed25519_key"
	key := filepath.Join(t.TempDir(), "ssh", name)
	run := func(etc string) string {
		cmd := exec.Command("adopted/usr/lib/muster/ssh-host-keys", filepath.Dir(key), etc, "ed25519")
		cmd.Env = append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"))
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
		require.FileExists(t, filepath.Join(etc, name+".pub"))
		return readFile(t, filepath.Join(etc, name))
	}
	first := run(t.TempDir())
	require.Equal(t, first, run(t.TempDir()))
	require.NoError(t, os.WriteFile(key, nil, 0o600))
	require.Contains(t, run(t.TempDir()), "whole")

	etc := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(etc, name), []byte("whole, from the cloud-config"), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(etc, name+".pub"), nil, 0o600))
	require.Equal(t, "whole, from the cloud-config", run(etc))

	key = filepath.Join(os.DevNull, name)
	require.Contains(t, run(t.TempDir()), "whole", "the key cannot be saved")
}

// Each build recreates the rootfs from the packages, so that leftovers from one build cannot make the next one match.
func TestLongOSBuild_IsReproducible(t *testing.T) {
	systemtest.Needs(t, "root")
	out, err := exec.Command("./base").Output() // packages to build from
	require.NoError(t, err)
	kept, err := filepath.Glob(filepath.Join(filepath.Dir(string(out)), "os-packages-*"))
	require.NoError(t, err)
	require.NotEmpty(t, kept)
	k3s := filepath.Join(newTree(t), "usr/bin/k3s")
	build := func() string {
		dir := t.TempDir()
		cache := filepath.Join(dir, "muster")
		require.NoError(t, os.Mkdir(cache, 0o755))
		require.NoError(t, exec.Command("cp", append(append([]string{"-a"}, kept...), cache)...).Run())
		cmd := exec.Command("./build")
		cmd.Env = append(os.Environ(), "XDG_CACHE_HOME="+dir, "OS_OUT="+dir+"/out", "K3S_BIN="+k3s)
		output, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", output)
		require.Contains(t, string(output), "building "+cache)
		return readFile(t, dir+"/out/digest")
	}
	first := build()
	require.Regexp(t, "^sha256:[0-9a-f]{64}\n$", first)
	require.Equal(t, first, build())
}

// The image's own systemd-resolved runs in a chroot, without a network.
func TestLongOSImage_LeavesPort53Free(t *testing.T) {
	systemtest.Needs(t, "root")
	base, err := exec.Command("./base").Output()
	require.NoError(t, err)
	const setUp = `
		mount -t tmpfs -o mode=755 tmpfs "$1"; mkdir "$1/upper" "$1/work" "$1/root"
		mount -t overlay -o "lowerdir=$0,upperdir=$1/upper,workdir=$1/work" overlay "$1/root"
		cp -R files/. "$1/root"; cp -R adopted/. "$1/root"
		mount -t proc proc "$1/root/proc"; mount --rbind /dev "$1/root/dev"
		exec chroot "$1/root" sh -ec "$2"`
	const script = `
		ip link set lo up
		sh /usr/lib/muster/name-resolution
		printf '[Resolve]\nDNS=192.0.2.1\n' >/etc/systemd/resolved.conf
		install -d -o systemd-resolve -g systemd-resolve /run/systemd/resolve
		/usr/lib/systemd/systemd-resolved >/dev/null 2>&1 &
		timeout 60 sh -c 'until getent -s resolve hosts localhost; do sleep 0.1; done' >/dev/null 2>&1
		grep ^nameserver /etc/resolv.conf
		ss --no-header --listening --numeric --tcp --udp`
	out, err := exec.Command("unshare", "--mount", "--net", "--pid", "--fork", "--kill-child",
		"sh", "-ec", setUp, strings.TrimSpace(string(base)), t.TempDir(), script).CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Equal(t, "nameserver 192.0.2.1\n", string(out), "nothing listens, and K3s accepts the file for its pods")
}

// fakeMuster prints its arguments instead of building an initrd.
const fakeMuster = "#!/bin/sh\n[ \"$2\" = features ] && echo 2 || echo \"$*\"\n"

// buildTree runs the build script as far as the rootfs. A few files replace Debian's packages, and GRUB is a stub.
func buildTree(t *testing.T, env ...string) (root, output string, err error) {
	t.Helper()
	systemtest.Needs(t, "root")
	testcache.DependOn(t, "adopt", "build", "../../hack/verify-k3s")
	base, top := newTree(t), t.TempDir()
	here := top + "/deploy/os"
	for _, dir := range []string{"files", "adopted", "../systemd"} {
		require.NoError(t, os.CopyFS(filepath.Join(here, dir), os.DirFS(dir)))
	}
	files := map[string]string{
		here + "/build": readFile(t, "build"), here + "/adopt": readFile(t, "adopt"),
		here + "/base": "#!/bin/sh\necho " + base, here + "/inventory": "#!/bin/sh", here + "/debian.sources": "",
		here + "/muster": fakeMuster, here + "/muster-init": "", here + "/arm64/muster-init": "for arm64",
		here + "/arm64/muster": "for arm64", top + "/upgrade/grub/mkimage": "#!/bin/sh\nmkdir $1; : >$1/core.img",
		base + "/usr/lib/systemd/systemd": elfHeader(elf.EM_X86_64), base + "/usr/lib/os-release": "ID=debian\n",
		base + "/etc/pam.d/common-auth": "", base + "/etc/apt/sources.list.d/empty.list": "",
		base + ".epoch": "1700000000", top + "/hack/verify-k3s": readFile(t, "../../hack/verify-k3s"),
	}
	for _, unit := range regexp.MustCompile(`[a-z-]+\.(service|socket)`).FindAllString(readFile(t, "build"), -1) {
		files[base+"/usr/lib/systemd/system/"+unit] = ""
	}
	for path, text := range files {
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.RemoveAll(path))
		require.NoError(t, os.WriteFile(path, []byte(text), 0o755))
	}
	cmd := exec.Command(here + "/build")
	cmd.Env = append(os.Environ(), "OS_TREE=1", "OS_OUT="+here+"/out", "OS_ARCH=", "VERSION=v1", "HELM_BIN=",
		"MUSTER_BIN="+here+"/muster", "K3S_BIN="+base+"/usr/bin/k3s")
	cmd.Env = append(cmd.Env, env...)
	out, err := cmd.CombinedOutput()
	return here + "/out/root", string(out), err
}

// elfHeader returns the start of an ELF file for an architecture.
func elfHeader(arch elf.Machine) string {
	return "\x7fELF\x02\x01\x01" + strings.Repeat("\x00", 11) + string([]byte{byte(arch), 0})
}

func TestOSBuild_RejectsK3sForOtherArchitecture(t *testing.T) {
	k3s := filepath.Join(t.TempDir(), "k3s")
	require.NoError(t, os.WriteFile(k3s, []byte(elfHeader(elf.EM_AARCH64)), 0o755))
	root, output, err := buildTree(t, "K3S_BIN="+k3s)
	require.Error(t, err)
	require.Contains(t, output, "K3S_BIN "+k3s+" is not built for ")
	require.NoDirExists(t, root)

	require.NoError(t, os.WriteFile(k3s, []byte(elfHeader(elf.EM_X86_64)), 0o755))
	root, output, err = buildTree(t, "K3S_BIN="+k3s)
	require.NoError(t, err, output)
	require.Equal(t, readFile(t, k3s), readFile(t, root+"/usr/bin/k3s"))
}

func TestOSBuild_InstallsHelmOfSameArchitecture(t *testing.T) {
	helm := filepath.Join(t.TempDir(), "helm")
	require.NoError(t, os.WriteFile(helm, []byte(elfHeader(elf.EM_AARCH64)), 0o755))
	root, output, err := buildTree(t, "HELM_BIN="+helm)
	require.Error(t, err)
	require.Contains(t, output, "HELM_BIN "+helm+" is not built for ")
	require.NoDirExists(t, root)

	require.NoError(t, os.WriteFile(helm, []byte(elfHeader(elf.EM_X86_64)), 0o755))
	root, output, err = buildTree(t, "HELM_BIN="+helm)
	require.NoError(t, err, output)
	require.Equal(t, readFile(t, helm), readFile(t, root+"/usr/bin/helm"))
}

func TestOSBuild_EmbedsK3sImages(t *testing.T) {
	from := t.TempDir()
	for _, name := range []string{"airgap.tar.zst", "own.tar", "own.zip"} {
		require.NoError(t, os.WriteFile(from+"/"+name, []byte(name), 0o600))
	}
	root, output, err := buildTree(t, "K3S_IMAGES="+from+"/airgap.tar.zst "+from+"/own.tar")
	require.NoError(t, err, output)
	for _, name := range []string{"airgap.tar.zst", "own.tar"} {
		require.Equal(t, name, readFile(t, root+"/usr/lib/muster/k3s-images/"+name))
	}

	_, output, err = buildTree(t, "K3S_IMAGES="+from+"/own.zip")
	require.Error(t, err)
	require.Contains(t, output, "own.zip has an unsupported format")
}

func TestOSBuild_RequiresChoiceOfK3s(t *testing.T) {
	for _, k3s := range []string{"", "/missing/k3s"} {
		root, output, err := buildTree(t, "K3S_BIN="+k3s)
		require.Error(t, err)
		require.Contains(t, output, "K3S_BIN")
		require.NoDirExists(t, root)
	}
	root, output, err := buildTree(t, "K3S_BIN=none")
	require.NoError(t, err, output)
	require.NoFileExists(t, root+"/usr/bin/kubectl") // installed with K3s; the fake base has a k3s of its own
}

// fakeDownload returns a directory with a K3s release, and a muster that claims to have downloaded it.
func fakeDownload(t *testing.T) (dir, archive string) {
	t.Helper()
	dir = t.TempDir()
	archive = "/k3s-airgap-images-" + runtime.GOARCH + ".tar.zst"
	for name, text := range map[string]string{
		"/muster":      "#!/bin/sh\n[ $1 = lab ] || exit 0\necho \"$*\" >" + dir + "/arguments\necho " + dir + "/k3s\n",
		"/muster-init": "", "/k3s": "release", archive: "images",
	} {
		require.NoError(t, os.WriteFile(dir+name, []byte(text), 0o755))
	}
	return dir, archive
}

func TestOSBuild_InstallsDownloadedK3sWithItsImages(t *testing.T) {
	dir, archive := fakeDownload(t)
	root, output, err := buildTree(t, "K3S_BIN=download", "K3S_MIRROR=http://mirror.test", "K3S_VERSION=v1.35.1+k3s1",
		"MUSTER_BIN="+dir+"/muster")
	require.NoError(t, err, output)
	require.Equal(t, "lab download-k3s --platform linux/"+runtime.GOARCH+" --from http://mirror.test v1.35.1+k3s1\n",
		readFile(t, dir+"/arguments"))
	require.Equal(t, "release", readFile(t, root+"/usr/bin/k3s"))
	require.Equal(t, "images", readFile(t, root+"/usr/lib/muster/k3s-images"+archive))
	require.Contains(t, readFile(t, root+"/usr/lib/os-release"), `"Muster v1"`)
	require.Contains(t, readFile(t, root+"/usr/lib/os-release"), "\nMUSTER_PACKAGES_DATE=2023-11-14\n")
	require.NoFileExists(t, root+"/etc/motd")
}

func TestOSBuild_VerifiesDownloadAgainstGivenChecksums(t *testing.T) {
	dir, _ := fakeDownload(t)
	line := func(content string) string { return fmt.Sprintf("%x  name\n", sha256.Sum256([]byte(content))) }
	for checksums, isComplete := range map[string]bool{
		line("release") + line("images"): true,
		line("release") + line("other"):  false,
		line("other") + line("images"):   false,
	} {
		require.NoError(t, os.WriteFile(dir+"/checksums", []byte(checksums), 0o600))
		root, output, err := buildTree(t, "K3S_BIN=download", "K3S_CHECKSUMS="+dir+"/checksums", "MUSTER_BIN="+dir+"/muster")
		require.Equal(t, isComplete, err == nil, output)
		if !isComplete {
			require.Contains(t, output, dir+"/checksums")
			require.NoDirExists(t, root)
		}
	}
}

func TestOSBuild_MarksImageWithFakeK3s(t *testing.T) {
	const marker = "(k3slab)"
	require.Contains(t, readFile(t, "../../e2e/k3slab/main.go"), marker)
	k3s := filepath.Join(t.TempDir(), "k3s")
	require.NoError(t, os.WriteFile(k3s, []byte("\x00%s version %s "+marker), 0o755))
	root, output, err := buildTree(t, "K3S_BIN="+k3s)
	require.NoError(t, err, output)
	require.Contains(t, readFile(t, root+"/usr/lib/os-release"), `"Muster v1-fake-k3s"`)
	require.Contains(t, readFile(t, root+"/etc/issue"), "fake K3s")
	require.Contains(t, readFile(t, root+"/etc/motd"), "fake K3s")
}

func TestOSBuild_InstallsArm64Binaries(t *testing.T) {
	root, output, err := buildTree(t, "OS_ARCH=arm64")
	require.NoError(t, err, output)
	require.Contains(t, output, "image initrd --root "+root, "the host's muster builds the initrd")
	require.Equal(t, "for arm64", readFile(t, root+"/usr/bin/muster"))
	require.Equal(t, "for arm64", readFile(t, root+"/usr/lib/muster/muster-init"))
}

// adopter builds an image, and returns a function that runs its adopt script on a rootfs.
func adopter(t *testing.T) func(root string) (string, error) {
	t.Helper()
	image, output, err := buildTree(t)
	require.NoError(t, err, output)
	return func(root string) (string, error) {
		cmd := exec.Command(image+"/usr/lib/muster/adopt", root, "1.0")
		cmd.Env = append(os.Environ(), "MUSTER_BIN=")
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
}

func TestAdopt_IsIdempotent(t *testing.T) {
	adopt := adopter(t)
	root := newTree(t)
	require.NoError(t, os.Rename(root+"/boot/vmlinuz", root+"/boot/vmlinuz-6.12.1"))
	require.NoError(t, os.WriteFile(root+"/boot/initrd.img-6.12.1", nil, 0o644))
	require.NoError(t, os.Symlink("boot/vmlinuz-6.12.1", root+"/vmlinuz"))
	require.NoError(t, os.WriteFile(root+"/usr/lib/os-release", []byte("ID=debian\nVERSION_ID=13\n"), 0o644))
	for range 2 {
		output, err := adopt(root)
		require.NoError(t, err, output)
		require.Contains(t, output, "image initrd --root "+root)
		require.FileExists(t, root+"/boot/vmlinuz")
		require.NoFileExists(t, root+"/boot/initrd.img-6.12.1")
		require.Equal(t, "ID=debian\nVERSION_ID=13\nIMAGE_ID=debian\nIMAGE_VERSION=1.0\n",
			readFile(t, root+"/usr/lib/os-release"))
		for _, started := range []string{
			"multi-user.target.wants/muster.service", "timers.target.wants/muster-health.timer",
			"sysinit.target.wants/cos-setup-fs.service",
		} {
			require.FileExists(t, root+"/usr/lib/systemd/system/"+started)
		}
		for _, copied := range []string{"systemd/network/05-muster-links.network", "muster/grub/core.img"} {
			require.FileExists(t, root+"/usr/lib/"+copied)
		}
		require.DirExists(t, root+"/oem")
	}
}

func TestAdopt_FindsKernelInEachDistributionLayout(t *testing.T) {
	adopt := adopter(t)
	const version = "6.16.3-1-default"
	beside := "/usr/lib/modules/" + version + "/vmlinuz"
	for name, spread := range map[string]map[string]string{
		"Rocky's container":  {beside: "kernel"},
		"Rocky installation": {beside: "kernel", "/boot/vmlinuz-" + version: "kernel", "/boot/vmlinuz-0-rescue-4c5d": "old"},
		"openSUSE":           {beside: "kernel", "/boot/vmlinuz-" + version: "-> .." + beside, "/boot/vmlinuz": "-> vmlinuz-" + version},
		"kernel update":      {beside: "kernel", "/boot/vmlinuz": "old", "/usr/lib/modules/6.1/modules.dep": ""},
	} {
		root := newTree(t)
		require.NoError(t, os.Remove(root+"/boot/vmlinuz"))
		require.NoError(t, os.WriteFile(root+"/usr/lib/os-release", []byte("ID=rocky\n"), 0o644))
		for path, text := range spread {
			require.NoError(t, os.MkdirAll(filepath.Dir(root+path), 0o755))
			if target, isLink := strings.CutPrefix(text, "-> "); isLink {
				require.NoError(t, os.Symlink(target, root+path))
			} else {
				require.NoError(t, os.WriteFile(root+path, []byte(text), 0o644))
			}
		}
		for range 2 {
			output, err := adopt(root)
			require.NoError(t, err, "%s: %s", name, output)
			require.Equal(t, "kernel", readFile(t, root+"/boot/vmlinuz"), name)
			found, err := filepath.Glob(root + "/boot/vmlinuz?*")
			require.NoError(t, err)
			require.Empty(t, found, name)
			require.NoDirExists(t, root+"/usr/lib/modules/6.1")
			require.DirExists(t, root+"/usr/lib/modules/"+version)
		}
	}
}

func TestAdopt_RequiresExactlyOneKernel(t *testing.T) {
	adopt := adopter(t)
	root := newTree(t)
	require.NoError(t, os.Remove(root+"/boot/vmlinuz"))
	output, err := adopt(root)
	require.Error(t, err)
	require.Contains(t, output, "no kernel in "+root+"/boot or "+root+"/usr/lib/modules; install one")
	for _, version := range []string{"6.1", "6.12"} {
		require.NoError(t, os.WriteFile(root+"/boot/vmlinuz-"+version, nil, 0o644))
	}
	output, err = adopt(root)
	require.Error(t, err)
	require.Contains(t, output, "2 kernels; keep only one of "+root+"/boot/vmlinuz-6.1 ")
	require.NoDirExists(t, root+"/oem")
}
