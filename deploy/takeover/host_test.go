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

	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/internal/config"
)

// machine remembers what was done to it.
type machine struct {
	refuses error
	loaded  string // the command line of the kernel that a restart would start
	started string // that of the system that the machine has left its own for
	folder  string
	t       *testing.T
}

func (m *machine) Try(string) error { return m.refuses }

func (m *machine) Load(kernel, initrd, cmdline string) error {
	for _, path := range []string{kernel, initrd} {
		_, err := os.Stat(path)
		require.NoError(m.t, err)
	}
	m.loaded = cmdline
	return nil
}

func (m *machine) Unload() error {
	m.loaded = ""
	return nil
}

func (m *machine) Start(context.Context) error {
	require.NoDirExists(m.t, m.folder, "the old system would find it when the power fails now")
	m.started = m.loaded
	return nil
}

const fitMemory = "MemTotal: 4000000 kB\nMemFree: 1 kB\nMemAvailable: 3000000 kB\n"

func rented(t *testing.T) (Host, *machine) {
	t.Helper()
	m := &machine{t: t, folder: filepath.Join(t.TempDir(), "muster-takeover.came")}
	require.NoError(t, os.Mkdir(m.folder, 0o700))
	k := kept{
		cards: []card{{name: "eth0", mac: "52:54:00:00:00:01", addresses: []netip.Prefix{netip.MustParsePrefix("203.0.113.7/24")}}},
		keys:  map[string]string{"/etc/ssh/ssh_host_ed25519_key": "secret\n", "/etc/ssh/ssh_host_ed25519_key.pub": "public\n"},
	}
	root := t.TempDir()
	put(t, root, "/proc/meminfo", fitMemory)
	return Host{
		root: root, folder: m.folder, kernel: m, look: func(string) (kept, error) { return k, nil },
		disk: func(int64, deploy.Wish) (deploy.Running, error) {
			return deploy.Running{Permission: deploy.Wish{Device: "auto", Wipe: []string{"/dev/vda"}}}, nil
		},
	}, m
}

// said is all that a laptop sends until the machine starts the system.
func said(t *testing.T) []byte {
	t.Helper()
	var all bytes.Buffer
	require.NoError(t, send(&all, Request{Image: "ab12", Kernel: 6, System: 6, Config: []byte("#cloud-config\n")}))
	all.WriteString("kernelsystem")
	require.NoError(t, send(&all, struct{}{}))
	return all.Bytes()
}

func TestAConnectionThatIsCutAnywhereChangesNothing(t *testing.T) {
	whole := said(t)
	for length := range whole {
		h, m := rented(t)
		_ = h.Serve(t.Context(), bytes.NewReader(whole[:length]), io.Discard)
		require.Empty(t, m.started, "cut after %d bytes", length)
		require.Empty(t, m.loaded, "a restart would start the installer")
	}
	h, m := rented(t)
	require.NoError(t, h.Serve(t.Context(), bytes.NewReader(whole), io.Discard))
	require.Contains(t, m.started, "root=memory muster.slot=live muster.image=ab12 ")
	require.Contains(t, m.started, " install.device=auto install.wipe[0]=/dev/vda")
}

func TestANodeLeavesItsSystemInItsTurn(t *testing.T) {
	h, m := rented(t)
	put(t, h.root, "/usr/local/.muster/identity.json", "me")
	put(t, h.root, "/usr/local/.muster/k3s/k3s", "can be had again")
	h.place = &Place{
		Name: "shelf1", Paths: []string{"/usr/local/.muster", "/etc/rancher/node"}, Without: []string{"/usr/local/.muster/k3s"},
	}
	h.turn = func(_ context.Context, folder string, _ *Place) (string, error) {
		h.folder, m.folder = folder, folder
		return "another one restarts", nil
	}
	whole := said(t)
	for _, length := range []int{len(whole) - 1, len(whole)} {
		var out bytes.Buffer
		_ = h.Serve(t.Context(), bytes.NewReader(whole[:length]), &out)
		require.Equal(t, length == len(whole), strings.Contains(out.String(), "another one restarts"))
		require.Contains(t, out.String(), "its place in the site, as shelf1")
		require.Empty(t, m.loaded, "a restart that is not its turn would start the installer")
	}
	put(t, h.root, "/usr/local/.muster/identity.json", "me, later")
	packed, err := h.place.pack(h.root)
	require.NoError(t, err)
	next := t.TempDir()
	put(t, next, "/place.tar", string(packed))
	unpack := strings.NewReplacer(placeThere, next+"/place.tar", "-C /", "-C "+next).Replace(unpackPlace)
	out, err := exec.Command("sh", "-ec", unpack).CombinedOutput()
	require.NoError(t, err, "%s", out)
	text, err := os.ReadFile(next + "/usr/local/.muster/identity.json")
	require.NoError(t, err)
	require.Equal(t, "me, later", string(text))
	left, err := filepath.Glob(next + "/usr/local/.*/*")
	require.NoError(t, err)
	require.Len(t, left, 1, "%q", left)

	require.NoError(t, h.leave(t.Context()))
	require.Contains(t, m.started, "root=memory muster.slot=live muster.image=ab12 ")
}

func TestAMachineWhoseKernelRefusesIsLeftAlone(t *testing.T) {
	h, m := rented(t)
	m.refuses = unix.EPERM
	var out bytes.Buffer
	require.NoError(t, h.Serve(t.Context(), bytes.NewReader(said(t)), &out))
	var a Answer
	require.NoError(t, json.Unmarshal(out.Bytes(), &a), "and no second line")
	require.Len(t, a.Obstacles, 1)
	require.Contains(t, a.Obstacles[0], "its kernel lets nobody start another one")
	require.Empty(t, m.started)
}

func TestWhatKeepsAMachineFromBeingTakenOverIsSaidWithTheWayOut(t *testing.T) {
	const mib = 1 << 20
	r := Request{System: 200 * mib, Memory: 500 * mib}
	for name, c := range map[string]struct {
		files map[string]string
		want  []string // what the obstacles say, in their order
	}{
		"fit": {},
		"little memory": {
			files: map[string]string{"/proc/meminfo": "MemTotal: 500000 kB\nMemAvailable: 400000 kB\n"},
			want:  []string{"it has 488 MiB of memory, and the image needs 860 there"},
		},
		"memory in use": {
			files: map[string]string{"/proc/meminfo": "MemTotal: 4000000 kB\nMemAvailable: 200000 kB\n"},
			want:  []string{"195 MiB of its memory are free, and 464 are needed"},
		},
		"locked, with Secure Boot": {
			files: map[string]string{
				"/proc/sys/kernel/kexec_load_disabled":                                      "1\n",
				"/sys/firmware/efi/efivars/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c": "\x06\x00\x00\x00\x01",
			},
			want: []string{"Secure Boot is on", "kernel.kexec_load_disabled"},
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
			put(t, root, "/proc/meminfo", fitMemory)
			for path, text := range c.files {
				put(t, root, path, text)
			}
			got := facts(root).obstacles(r)
			require.Len(t, got, len(c.want), "%q", got)
			for i, want := range c.want {
				require.Contains(t, got[i], want)
			}
		})
	}
}

func TestWhoComesByAVPNIsToldThatItGoes(t *testing.T) {
	h, _ := rented(t)
	k, err := h.look("")
	require.NoError(t, err)
	require.Empty(t, reach(k, netip.Addr{}))
	require.Empty(t, reach(k, ip("203.0.113.7")))
	require.Contains(t, reach(k, ip("100.64.0.3"))[0], "come by 203.0.113.7/24 on eth0")
	require.Contains(t, reach(kept{}, ip("100.64.0.3"))[0], "no address on a network card")
}

func TestWhatAMachineKeepsIsAValidConfiguration(t *testing.T) {
	root := t.TempDir()
	put(t, root, "/etc/ssh/ssh_host_ed25519_key", "-----BEGIN\n  {{ x }}\n")
	put(t, root, "/etc/ssh/ssh_host_ed25519_key.pub", "ssh-ed25519 AAAA\n")
	put(t, root, "/root/.ssh/authorized_keys", "# ssh-rsa AAAAno\n"+
		`no-pty,command="echo 'Please login as the user \"ubuntu\"'" ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIO3jvbTrW5R5hXGvF0w8kD5b5b9mP7oV3D6mO0xq2k1T anna@laptop`+"\n")
	h, _ := rented(t)
	k, err := h.look("")
	require.NoError(t, err)
	require.NoError(t, k.read(root, "/root"))
	require.Equal(t, []string{"no-pty ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIO3jvbTrW5R5hXGvF0w8kD5b5b9mP7oV3D6mO0xq2k1T anna@laptop"}, k.logins)
	k.node = "shelf1"
	for name, c := range map[string]struct {
		make func() ([]byte, error)
		has  []string
	}{
		KeptFile:  {k.config, []string{"/etc/systemd/network/70-kept-1.network", "Address=203.0.113.7/24", "{{ x }}", "hostname: shelf1"}},
		loginFile: {k.login, []string{" anna@laptop"}},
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

func TestTheInstallerSpeaksWhereTheMachineDid(t *testing.T) {
	r := Request{Image: "ab12"}
	require.Contains(t, cmdline(r, deploy.Wish{}, "root=/dev/vda1 console=tty0 console=ttyS1,9600"), " console=tty0 console=ttyS1,9600")
	require.Contains(t, cmdline(r, deploy.Wish{}, ""), " console=tty1 console=ttyS0,115200n8")
	r.Cmdline = "console=hvc0"
	require.Equal(t, 1, strings.Count(cmdline(r, deploy.Wish{}, "console=tty0"), "console="))
}
