package libvirt

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// fakeHypervisor implements the parts of libvirt that Site uses. Like libvirt, it rejects repeated operations.
type fakeHypervisor struct {
	objects map[string]string // by kind and name: "volume x", "machine x", "running x", "network x", "active x"
	noKVM   bool
	calls   int
	fails   int  // the 1-based number of the call that fails; 0 for none
	late    bool // the call fails after taking effect
}

// newFakeHypervisor returns a hypervisor with unrelated resources whose names resemble Muster's.
func newFakeHypervisor() *fakeHypervisor {
	return &fakeHypervisor{objects: map[string]string{
		"volume debian.qcow2": "", "volume muster-old.qcow2": "", "machine muster-old": "", "running muster-old": "",
		"network default": "", "active default": "",
	}}
}

var errInterrupted = errors.New("cut off")

func (h *fakeHypervisor) virsh(_ context.Context, stdin string, args ...string) (string, error) {
	if args[0] == "domcapabilities" { // its failure is a valid result, so do not inject one
		return h.do(stdin, args)
	}
	h.calls++
	if h.calls == h.fails && !h.late {
		return "", errInterrupted
	}
	out, err := h.do(stdin, args)
	if err == nil && h.calls == h.fails {
		err = errInterrupted
	}
	return out, err
}

func (h *fakeHypervisor) do(stdin string, args []string) (string, error) {
	named := regexp.MustCompile(`<name>(.*)</name>`).FindStringSubmatch(stdin)
	switch command := args[0]; command {
	case "list", "net-list":
		kinds := map[string]string{
			"list --all --name": "machine ", "list --name": "running ",
			"net-list --all --name": "network ", "net-list --name": "active ",
		}
		return h.list(kinds[strings.Join(args, " ")], ""), nil
	case "vol-list":
		return " Name   Path\n------------\n" + h.list("volume ", "   /images/x"), nil
	case "domcapabilities":
		if h.noKVM {
			return "", errors.New("KVM is not supported by '/usr/bin/qemu-system-x86_64' on this host")
		}
		return "<domainCapabilities>", nil
	case "vol-create-as":
		return "", h.add("volume "+args[2], strings.Join(args[3:], " "))
	case "vol-upload":
		name := "volume " + args[4]
		text, err := os.ReadFile(args[5])
		h.objects[name] += " " + string(text)
		return "", err
	case "vol-path":
		return "/images/" + args[3] + "\n\n", nil
	case "vol-delete":
		return "", h.remove("volume " + args[3])
	case "define":
		return "", h.add("machine "+named[1], stdin)
	case "net-define":
		return "", h.add("network "+named[1], stdin)
	case "start":
		return "", h.add("running "+args[1], "")
	case "net-start":
		return "", h.add("active "+args[1], "")
	case "destroy":
		return "", h.remove("running " + args[1])
	case "net-destroy":
		return "", h.remove("active " + args[1])
	case "undefine":
		return "", h.remove("machine " + args[1])
	case "net-undefine":
		return "", h.remove("network " + args[1])
	default:
		return "", fmt.Errorf("unknown command: %s", command)
	}
}

func (h *fakeHypervisor) list(kind, rest string) (out string) {
	for _, object := range slices.Sorted(maps.Keys(h.objects)) {
		if name, is := strings.CutPrefix(object, kind); is {
			out += " " + name + rest + "\n"
		}
	}
	return out
}

func (h *fakeHypervisor) add(object, what string) error {
	if _, inv := h.objects[object]; inv {
		return fmt.Errorf("%s is there already", object)
	}
	h.objects[object] = what
	return nil
}

func (h *fakeHypervisor) remove(object string) error {
	if _, inv := h.objects[object]; !inv {
		return fmt.Errorf("there is no %s", object)
	}
	delete(h.objects, object)
	return nil
}

// site returns a Site on h whose base disk contains content.
func (h *fakeHypervisor) site(content string) Site {
	return Site{
		Content: []string{content}, Virsh: h.virsh,
		Disk: func(_ context.Context, path string) error { return os.WriteFile(path, []byte(content), 0o600) },
	}
}

func TestLibvirt_CreatesAndRemovesSite(t *testing.T) {
	h, before := newFakeHypervisor(), newFakeHypervisor()
	emulated, err := h.site("v1").Up(t.Context(), 2)
	require.NoError(t, err)
	require.False(t, emulated)
	require.Equal(t, " muster-n1\n muster-n2\n muster-old\n", h.list("running ", ""))
	require.Equal(t, " default\n muster\n", h.list("active ", ""))
	require.Contains(t, h.objects["machine muster-n2"], "<source file='/images/muster-n2.qcow2'/>")
	up := maps.Clone(h.objects)

	_, err = h.site("v1").Up(t.Context(), 2)
	require.NoError(t, err)
	require.Equal(t, up, h.objects, "Up is idempotent")
	_, err = h.site("v2").Up(t.Context(), 2)
	require.ErrorIs(t, err, ErrSiteMismatch)
	require.Equal(t, up, h.objects)

	require.NoError(t, h.remove("running muster-n2")) // the user powered it off
	_, err = h.site("v1").Up(t.Context(), 3)
	require.NoError(t, err)
	require.Contains(t, h.objects, "running muster-n2")
	require.Contains(t, h.objects, "running muster-n3", "a site can grow")

	require.NoError(t, h.site("").Down(t.Context()))
	require.Equal(t, before.objects, h.objects, "unrelated objects are kept")
	require.NoError(t, h.site("").Down(t.Context()))
}

func TestLibvirt_ResumesInterruptedRun(t *testing.T) {
	whole := newFakeHypervisor()
	_, err := whole.site("v1").Up(t.Context(), 2)
	require.NoError(t, err)
	for cut := 1; cut <= whole.calls; cut++ {
		for _, late := range []bool{false, true} {
			h := newFakeHypervisor()
			h.fails, h.late = cut, late
			_, err := h.site("v1").Up(t.Context(), 2)
			require.ErrorIs(t, err, errInterrupted)
			half := maps.Clone(h.objects)
			_, err = h.site("v1").Up(t.Context(), 2)
			require.NoError(t, err, "after call %d", cut)
			require.Equal(t, whole.objects, h.objects, "after call %d", cut)

			h.objects = half
			require.NoError(t, h.site("v1").Down(t.Context()), "after call %d", cut)
			require.Equal(t, newFakeHypervisor().objects, h.objects)
		}
	}
}

func TestLibvirt_EmulatesWithoutKVM(t *testing.T) {
	h := newFakeHypervisor()
	h.noKVM = true
	emulated, err := h.site("v1").Up(t.Context(), 1)
	require.NoError(t, err)
	require.True(t, emulated)
	require.Contains(t, h.objects["machine muster-n1"], "<domain type='qemu'>")
}

func TestLibvirt_AddsHintsToErrors(t *testing.T) {
	for stderr, want := range map[string]string{
		"Failed to connect socket to '/run/libvirt/libvirt-sock': No such file":      "systemctl start libvirtd",
		"Failed to connect socket to '/run/libvirt/libvirt-sock': Permission denied": "add your user to the libvirt group",
		"authentication unavailable: no polkit agent available":                      "run as root",
		"Storage pool not found: no storage pool with matching name 'default'":       "pool-define-as default",
		"storage pool 'default' is not active":                                       "virsh pool-start default",
		"unsupported configuration: No emulator found for arch 'aarch64'":            "qemu-system-arm",
		"operation failed: Unable to find any firmware to satisfy 'efi'":             "qemu-efi-aarch64",
	} {
		site := Site{Virsh: func(context.Context, string, ...string) (string, error) {
			return "", errors.New(stderr)
		}}
		_, err := site.Up(t.Context(), 1)
		require.ErrorContains(t, err, want)
		require.ErrorContains(t, site.Down(t.Context()), want)
	}
	t.Setenv("PATH", t.TempDir())
	require.ErrorContains(t, Site{}.Down(t.Context()), "apt-get install libvirt-daemon-system")
}

func TestLibvirt_DefinitionsAreValid(t *testing.T) {
	machine := domain{"kvm", "x86_64", MachineName(1), "/var/lib/libvirt/images/muster-n1.qcow2"}
	requireValid(t, "network", networkXML)
	requireValid(t, "domain", machine.xml())
	require.Contains(t, domain{"kvm", "x86_64", "n", "/a&b"}.xml(), "/a&amp;b")
}

// requireValid checks a definition against libvirt's schema, if libvirt's tools are installed.
func requireValid(t *testing.T, schema, text string) {
	t.Helper()
	_, err := exec.LookPath("virt-xml-validate")
	if _, lint := exec.LookPath("xmllint"); err != nil || lint != nil {
		return
	}
	file := filepath.Join(t.TempDir(), schema+".xml")
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	out, err := exec.Command("virt-xml-validate", file, schema).CombinedOutput()
	require.NoError(t, err, "%s", out)
}

func TestLibvirt_UsesImageArchitecture(t *testing.T) {
	for _, noKVM := range []bool{false, true} {
		h := newFakeHypervisor()
		h.noKVM = noKVM
		site := h.site("v1")
		site.Platform = "linux/arm64"
		_, err := site.Up(t.Context(), 1)
		require.NoError(t, err)
		machine := h.objects["machine muster-n1"]
		require.Contains(t, machine, "<type arch='aarch64' machine='virt'>")
		require.Contains(t, machine, "<os firmware='efi'>")
		require.Equal(t, noKVM, strings.Contains(machine, "cortex-a72"))
		requireValid(t, "domain", machine)
	}
}

func TestLibvirt_AddsNoHintForOtherCauses(t *testing.T) {
	t.Setenv("LIBVIRT_DEFAULT_URI", "qemu+ssh://host/system")
	for _, stderr := range []string{
		"Could not open '/var/lib/libvirt/images/muster-n1.qcow2': Permission denied",
		"Cannot recv data: ops@host: Permission denied (publickey).",
	} {
		virsh := Virsh(func(context.Context, string, ...string) (string, error) { return "", errors.New(stderr) })
		_, err := virsh.run(t.Context(), "", "start")
		require.EqualError(t, err, "virsh start: "+stderr+" (LIBVIRT_DEFAULT_URI is qemu+ssh://host/system)")
	}
}
