package os_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
	"github.com/muster-edge/muster/internal/systemtest"
)

// serverAddress is the machine's static IP.
const serverAddress = "10.77.0.150"

// minMemoryMiB returns slightly more memory than `muster deploy takeover` requires for the image, which it holds both
// compressed and unpacked.
func minMemoryMiB(t *testing.T) int {
	t.Helper()
	const overheadMiB = 272 // the installer's reserve, and what the firmware and the kernel keep
	manifest, err := loadImage(t, bareSystem.image(t).layout).Manifest()
	require.NoError(t, err)
	size := 0
	for _, layer := range manifest.Layers {
		unpacked, err := strconv.Atoi(layer.Annotations[bytesAnnotation])
		require.NoError(t, err)
		size += int(layer.Size) + unpacked
	}
	return size>>20 + overheadMiB
}

// A user has only SSH access to a rented Debian server, without console or DHCP. Any failure before the installer
// writes to the disk must leave Debian intact.
func TestLongTakeover_ReplacesDebianOverSSH(t *testing.T) {
	parallel(t)
	r := newRemoteServer(t)
	debian := r.start(vm.BIOS, 1536)

	interrupted := r.startTakeover()
	require.Eventually(t, func() bool { return strings.Contains(interrupted.output(), "upload the installer") }, readyTimeout, time.Second/5)
	require.NoError(t, interrupted.Process.Kill())
	require.Error(t, interrupted.wait())
	debian.eventually(shellTimeout, "what came to be gone", func() bool {
		return r.ssh("root", "! ls -d /var/tmp/muster-takeover.* && grep -qx 0 /sys/kernel/kexec_loaded") == nil
	})

	takeover := r.startTakeover()
	_, err := debian.WaitFor(t.Context(), regexp.MustCompile("Starting the Muster installer"))
	require.NoError(t, err)
	debian.PowerCut()
	debian.powerOn()
	r.waitDebian(debian)
	require.Error(t, takeover.wait())
	require.Contains(t, takeover.output(), "booted its previous OS")

	// The sysctl disables kexec until the next reboot. The directory simulates the leftovers of a power cut during the
	// copy.
	require.NoError(t, r.ssh("root", "sysctl -w kernel.kexec_load_disabled=1; mkdir /var/tmp/muster-takeover.abcdef"))
	refused := r.startTakeover()
	require.Error(t, refused.wait())
	require.Equal(t, 4, refused.ProcessState.ExitCode())
	require.Contains(t, refused.output(), "remove kernel.kexec_load_disabled from /etc/sysctl.conf")
	require.NoError(t, r.ssh("root", "! ls -d /var/tmp/muster-takeover.*"))
	debian.PowerCut()
	debian.powerOn()
	r.waitDebian(debian)
	r.requireTakeover(debian, vm.BIOS)
}

// Uses UEFI, and a machine that is already a node through `muster deploy join`.
func TestLongTakeover_KeepsNodeIdentity(t *testing.T) {
	parallel(t)
	r := newRemoteServer(t)
	debian := r.start(vm.UEFI, minMemoryMiB(t))
	before := r.join(debian)
	muster := r.requireTakeover(debian, vm.UEFI)
	after := muster.status()
	require.Equal(t, before, node{after.ID, after.Hostname, after.Site, after.Address, after.Phase})
	muster.sh("test ! -e /usr/local/.identity.tar")
}

// node is a machine's identity and phase in its site.
type node struct{ ID, Hostname, Site, Address, Phase string }

// remoteServer is a server that is reachable only by SSH.
type remoteServer struct {
	*sshUser
	dir string // holds the disk and Debian's kernel
}

func newRemoteServer(t *testing.T) *remoteServer {
	t.Helper()
	network := newNetwork(t)
	network.StopDHCP()
	r := &remoteServer{newSSHUser(t, network), filepath.Join(workDir, testName(t))}
	t.Cleanup(func() { _ = os.RemoveAll(r.dir) })
	runCommand(t, repoRoot+"/e2e/os/debian", r.dir, serverAddress+"/24", vm.Host.String(), r.publicKey)
	config := strings.Replace(withEmulatedCmdline(siteConfig(t, 1, false)), "\nusers:\n",
		"\nusers:\n  - name: person\n    ssh_authorized_keys: ["+r.publicKey+"]\n", 1)
	require.NoError(t, os.WriteFile(r.path("site.yaml"), []byte(config), 0o600))
	return r
}

// start boots Debian and waits for SSH. QEMU loads the kernel directly, bypassing the boot loader.
func (r *remoteServer) start(firmware vm.Firmware, memory int) *machine {
	r.t.Helper()
	m := startMachine(r.t, vm.Options{
		Name: testName(r.t) + "-debian", Disk: newOverlay(r.t, r.dir+"/disk.raw"), Network: r.network, MemoryMiB: memory,
		Firmware: firmware, Kernel: r.dir + "/vmlinuz", Initrd: r.dir + "/initrd", MaxResets: -1,
		Append: "root=/dev/vda1 ro console=ttyS0,115200n8 net.ifnames=0 panic=5 " + emulatedCmdline,
	})
	r.waitDebian(m)
	return m
}

func (r *remoteServer) waitDebian(m *machine) {
	r.t.Helper()
	m.eventually(readyTimeout, "Debian to let somebody in", func() bool { return r.ssh("root", "test -e /etc/debian_version") == nil })
}

// requireTakeover takes over a Debian machine and boots the result from its disk.
func (r *remoteServer) requireTakeover(debian *machine, firmware vm.Firmware) *machine {
	r.t.Helper()
	start, takeover := time.Now(), r.startTakeover()
	off := make(chan error, 1)
	go func() { off <- debian.WaitOff(r.t.Context()) }()
	select {
	case err := <-off:
		require.ErrorIs(r.t, err, vm.ErrResetLoop, "it restarts once it is installed")
	case <-takeover.done:
		require.Fail(r.t, "it was not taken over", takeover.output())
	}
	r.t.Logf("installed after %s", time.Since(start).Round(time.Second))
	muster := startMachine(r.t, vm.Options{
		Name: testName(r.t), Disk: debian.disk, Network: r.network, MAC: debian.MAC(), Firmware: firmware,
	})
	err := takeover.wait()
	r.t.Log(takeover.output())
	require.NoError(r.t, err)
	muster.waitReady()
	requireLayoutAndVersion(r.t, muster, "v1")
	require.NoError(r.t, r.ssh("person", "true"), "by the same address, with the same host key")
	require.Error(r.t, r.ssh("root", "true"), "who came to take it over is not in its configuration")
	return muster
}

// join makes the Debian machine a node, as the package and `muster deploy join` do.
func (r *remoteServer) join(debian *machine) (joined node) {
	r.t.Helper()
	muster, err := musterBinary()
	require.NoError(r.t, err)
	for to, from := range map[string]string{
		"/usr/bin/muster": muster, "/usr/lib/systemd/system/muster.service": repoRoot + "/deploy/systemd/muster.service",
		"/root/site.yaml": r.path("site.yaml"),
	} {
		file, err := os.Open(from)
		require.NoError(r.t, err)
		send := r.command("ssh", "root@"+serverAddress, "cat >"+to+"; chmod 755 "+to)
		send.Stdin = file
		out, err := send.CombinedOutput()
		require.NoError(r.t, errors.Join(err, file.Close()), "%s", out)
	}
	out, err := r.command("ssh", "root@"+serverAddress, "muster deploy join --config /root/site.yaml").CombinedOutput()
	require.NoError(r.t, err, "%s", out)
	debian.eventually(readyTimeout, "the node to be one", func() bool {
		out, err := r.command("ssh", "root@"+serverAddress, "muster status -o json").Output()
		return err == nil && json.Unmarshal(out, &joined) == nil && joined.Phase == "running"
	})
	return joined
}

// takeover is a `muster deploy takeover` process on the user's laptop.
type takeover struct {
	*exec.Cmd
	t    testing.TB
	log  string // path of its output
	done chan struct{}
	err  error // valid once done is closed
}

func (r *remoteServer) startTakeover() *takeover {
	r.t.Helper()
	c := &takeover{t: r.t, done: make(chan struct{}), Cmd: r.command("muster", "deploy", "takeover",
		"ocifile:"+bareSystem.image(r.t).layout, "root@"+serverAddress, "--yes", "--config", r.path("site.yaml"))}
	log, err := os.CreateTemp(r.dir, "said-")
	require.NoError(r.t, err)
	defer log.Close()
	c.log, c.Stdout, c.Stderr = log.Name(), log, log
	require.NoError(r.t, c.Start())
	go func() {
		c.err = c.Wait()
		close(c.done)
	}()
	return c
}

// output returns the command's output so far.
func (c *takeover) output() string {
	text, err := os.ReadFile(c.log)
	require.NoError(c.t, err)
	return string(text)
}

func (c *takeover) wait() error {
	<-c.done
	return c.err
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
	muster, err := musterBinary()
	require.NoError(t, err)
	muster, err = filepath.Abs(muster)
	require.NoError(t, err)
	require.NoError(t, os.Symlink(muster, u.path("muster")))
	// Wrap ssh, which would otherwise use the home directory of the user running the test.
	config := fmt.Sprintf("IdentityFile %s\nIdentitiesOnly yes\nUserKnownHostsFile %s\nStrictHostKeyChecking accept-new\n",
		u.path("key"), u.path("known_hosts"))
	require.NoError(t, os.WriteFile(u.path("config"), []byte(config), 0o600))
	systemtest.WriteExecutable(t, u.path("ssh"), []byte("#!/bin/sh\nexec /usr/bin/ssh -F "+u.path("config")+" \"$@\"\n"))
	return u
}

func (u *sshUser) path(name string) string { return filepath.Join(u.dir, name) }

func (u *sshUser) command(name string, args ...string) *exec.Cmd {
	cmd := u.network.Command(u.t.Context(), u.path(name), args...)
	cmd.Env = append(os.Environ(), "PATH="+u.dir+":"+os.Getenv("PATH"))
	return cmd
}

func (u *sshUser) ssh(user, script string) error {
	return u.command("ssh", "-o", "BatchMode=yes", "-o", "ConnectTimeout=5", user+"@"+serverAddress, script).Run()
}
