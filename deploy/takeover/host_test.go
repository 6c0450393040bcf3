package takeover

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/deploy"
)

// fakeKernel records kexec operations.
type fakeKernel struct {
	probeErr error
	loaded   string // command line of the loaded kernel
	started  string // command line of the booted kernel
	dir      string
	t        *testing.T
}

func (k *fakeKernel) Probe(string) error { return k.probeErr }

func (k *fakeKernel) Load(kernel, initrd, cmdline string) error {
	for _, path := range []string{kernel, initrd} {
		_, err := os.Stat(path)
		require.NoError(k.t, err)
	}
	k.loaded = cmdline
	return nil
}

func (k *fakeKernel) Unload() error {
	k.loaded = ""
	return nil
}

func (k *fakeKernel) Start(context.Context) error {
	require.NoDirExists(k.t, k.dir, "a power cut would leave these files on the old system")
	k.started = k.loaded
	return nil
}

const sufficientMeminfo = "MemTotal: 4000000 kB\nMemFree: 1 kB\nMemAvailable: 3000000 kB\n"

func newRentedHost(t *testing.T) (Host, *fakeKernel) {
	t.Helper()
	fake := &fakeKernel{t: t, dir: filepath.Join(t.TempDir(), "muster-takeover.came")}
	require.NoError(t, os.Mkdir(fake.dir, 0o700))
	k := preserved{
		nics:     []nic{{name: "eth0", mac: "52:54:00:00:00:01", static: []netip.Prefix{netip.MustParsePrefix("203.0.113.7/24")}}},
		hostKeys: map[string]string{"/etc/ssh/ssh_host_ed25519_key": "secret\n", "/etc/ssh/ssh_host_ed25519_key.pub": "public\n"},
	}
	root := t.TempDir()
	writeFile(t, root, "/proc/meminfo", sufficientMeminfo)
	return Host{
		root: root, dir: fake.dir, kernel: fake, collect: func(string) (preserved, error) { return k, nil },
		chooseDisk: func(int64, deploy.DiskSelector) (deploy.RunningDisk, error) {
			return deploy.RunningDisk{Selector: deploy.DiskSelector{Device: "auto", Wipe: []string{"/dev/vda"}}}, nil
		},
	}, fake
}

// sessionInput returns everything that the client sends in a complete session.
func sessionInput(t *testing.T) []byte {
	t.Helper()
	var all bytes.Buffer
	require.NoError(t, send(&all, Request{Image: "ab12", KernelSize: 6, InitrdSize: 6, Config: []byte("#cloud-config\n")}))
	all.WriteString("kernelsystem")
	require.NoError(t, send(&all, struct{}{}))
	return all.Bytes()
}

func TestTakeover_ChangesNothingWhenDisconnected(t *testing.T) {
	whole := sessionInput(t)
	for length := range whole {
		h, k := newRentedHost(t)
		_ = h.Serve(t.Context(), bytes.NewReader(whole[:length]), io.Discard)
		require.Empty(t, k.started, "cut after %d bytes", length)
		require.Empty(t, k.loaded, "a restart would start the installer")
	}
	h, k := newRentedHost(t)
	require.NoError(t, h.Serve(t.Context(), bytes.NewReader(whole), io.Discard))
	require.Contains(t, k.started, "root=memory muster.slot=live muster.image=ab12 ")
	require.Contains(t, k.started, " install.device=auto install.wipe[0]=/dev/vda")
}

func TestTakeover_DefersNodeUntilCoordinatedReboot(t *testing.T) {
	h, k := newRentedHost(t)
	writeFile(t, h.root, "/usr/local/.muster/identity.json", "me")
	writeFile(t, h.root, "/usr/local/.muster/k3s/k3s", "can be had again")
	h.identity = &NodeIdentity{
		Name: "shelf1", Paths: []string{"/usr/local/.muster", "/etc/rancher/node"}, Exclude: []string{"/usr/local/.muster/k3s"},
	}
	h.scheduleReboot = func(_ context.Context, dir string, _ *NodeIdentity) (string, error) {
		h.dir, k.dir = dir, dir
		return "another one restarts", nil
	}
	whole := sessionInput(t)
	for _, length := range []int{len(whole) - 1, len(whole)} {
		var out bytes.Buffer
		_ = h.Serve(t.Context(), bytes.NewReader(whole[:length]), &out)
		require.Equal(t, length == len(whole), strings.Contains(out.String(), "another one restarts"))
		require.Contains(t, out.String(), "its site membership, as shelf1")
		require.Empty(t, k.loaded, "a reboot without the lease would start the installer")
	}
	writeFile(t, h.root, "/usr/local/.muster/identity.json", "me, later")
	packed, err := h.identity.pack(h.root)
	require.NoError(t, err)
	next := t.TempDir()
	writeFile(t, next, "/place.tar", string(packed))
	unpack := strings.NewReplacer(identityArchivePath, next+"/place.tar", "-C /", "-C "+next).Replace(restoreIdentityCmd)
	out, err := exec.Command("sh", "-ec", unpack).CombinedOutput()
	require.NoError(t, err, "%s", out)
	text, err := os.ReadFile(next + "/usr/local/.muster/identity.json")
	require.NoError(t, err)
	require.Equal(t, "me, later", string(text))
	left, err := filepath.Glob(next + "/usr/local/.*/*")
	require.NoError(t, err)
	require.Len(t, left, 1, "%q", left)

	require.NoError(t, h.finish(t.Context()))
	require.Contains(t, k.started, "root=memory muster.slot=live muster.image=ab12 ")
}

func TestTakeover_StopsWhenKexecIsRefused(t *testing.T) {
	h, k := newRentedHost(t)
	k.probeErr = unix.EPERM
	var out bytes.Buffer
	require.NoError(t, h.Serve(t.Context(), bytes.NewReader(sessionInput(t)), &out))
	var a Response
	require.NoError(t, json.Unmarshal(out.Bytes(), &a), "the output is a single line")
	require.Len(t, a.Blockers, 1)
	require.Contains(t, a.Blockers[0], "kexec is not permitted")
	require.Empty(t, k.started)
}

func TestTakeover_ReportsBlockersWithFixes(t *testing.T) {
	const mib = 1 << 20
	r := Request{InitrdSize: 200 * mib, MemorySize: 500 * mib}
	for name, c := range map[string]struct {
		files map[string]string
		want  []string // parts of the expected blockers, in order
	}{
		"fit": {},
		"little memory": {
			files: map[string]string{"/proc/meminfo": "MemTotal: 500000 kB\nMemAvailable: 400000 kB\n"},
			want:  []string{"has 488 MiB of memory, but installing this image needs 860 MiB"},
		},
		"memory in use": {
			files: map[string]string{"/proc/meminfo": "MemTotal: 4000000 kB\nMemAvailable: 200000 kB\n"},
			want:  []string{"195 MiB of memory is available, but 464 MiB is needed"},
		},
		"locked, with Secure Boot": {
			files: map[string]string{
				"/proc/sys/kernel/kexec_load_disabled":                                      "1\n",
				"/sys/firmware/efi/efivars/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c": "\x06\x00\x00\x00\x01",
			},
			want: []string{"Secure Boot is enabled", "kernel.kexec_load_disabled"},
		},
		"Secure Boot is off": {files: map[string]string{
			"/sys/firmware/efi/efivars/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c": "\x06\x00\x00\x00\x00",
		}},
		"a container": {
			files: map[string]string{"/run/systemd/container": "lxc\n", "/proc/meminfo": ""},
			want:  []string{"this is a container (lxc)"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			writeFile(t, root, "/proc/meminfo", sufficientMeminfo)
			for path, text := range c.files {
				writeFile(t, root, path, text)
			}
			got := readHostState(root).blockers(r)
			require.Len(t, got, len(c.want), "%q", got)
			for i, want := range c.want {
				require.Contains(t, got[i], want)
			}
		})
	}
}

func TestTakeover_RejectsSSHAddressThatWouldBeLost(t *testing.T) {
	h, _ := newRentedHost(t)
	k, err := h.collect("")
	require.NoError(t, err)
	require.Empty(t, checkReachability(k, netip.Addr{}))
	require.Empty(t, checkReachability(k, ip("203.0.113.7")))
	require.Contains(t, checkReachability(k, ip("100.64.0.3"))[0], "connect to 203.0.113.7/24 on eth0")
	require.Contains(t, checkReachability(preserved{}, ip("100.64.0.3"))[0], "no address on a physical network interface")
}

func TestTakeover_PreservesSettingsAsValidConfig(t *testing.T) {
	root := t.TempDir()
	writeFile(t, root, "/etc/ssh/ssh_host_ed25519_key", "-----BEGIN\n  {{ x }}\n")
	writeFile(t, root, "/etc/ssh/ssh_host_ed25519_key.pub", "ssh-ed25519 AAAA\n")
	writeFile(t, root, "/root/.ssh/authorized_keys", "# ssh-rsa AAAAno\n"+
		`no-pty,command="echo 'Please login as the user \"ubuntu\"'" ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIO3jvbTrW5R5hXGvF0w8kD5b5b9mP7oV3D6mO0xq2k1T anna@laptop`+"\n")
	h, _ := newRentedHost(t)
	k, err := h.collect("")
	require.NoError(t, err)
	require.NoError(t, k.read(root, "/root"))
	require.Equal(t, []string{"no-pty ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIO3jvbTrW5R5hXGvF0w8kD5b5b9mP7oV3D6mO0xq2k1T anna@laptop"}, k.authorizedKeys)
	k.nodeName = "shelf1"
	for name, c := range map[string]struct {
		make func() ([]byte, error)
		has  []string
	}{
		PreservedFile: {k.config, []string{"/etc/systemd/network/70-kept-1.network", "Address=203.0.113.7/24", "{{ x }}", "hostname: shelf1"}},
		loginFile:     {k.loginConfig, []string{" anna@laptop"}},
	} {
		text, err := c.make()
		require.NoError(t, err)
		_, warnings, err := config.Parse(name, text, nil)
		require.NoError(t, err)
		require.Empty(t, warnings)
		for _, part := range c.has {
			require.Contains(t, string(text), part)
		}
	}
}

func TestLiveCmdline_KeepsHostConsoles(t *testing.T) {
	r := Request{Image: "ab12"}
	require.Contains(t, liveCmdline(r, deploy.DiskSelector{}, "root=/dev/vda1 console=tty0 console=ttyS1,9600"), " console=tty0 console=ttyS1,9600")
	require.NotContains(t, liveCmdline(r, deploy.DiskSelector{}, ""), "console=")
	r.Cmdline = "console=hvc0"
	require.Equal(t, 1, strings.Count(liveCmdline(r, deploy.DiskSelector{}, "console=tty0"), "console="))
}
