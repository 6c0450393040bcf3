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
	// objects holds definitions by kind and name, as in "volume x" and "domain x". "active domain x" is a running one.
	objects map[string]string
	noKVM   bool
	calls   int
	fails   int  // the 1-based number of the call that fails; 0 for none
	late    bool // the call fails after taking effect
}

// newFakeHypervisor returns a hypervisor with unrelated resources whose names resemble Muster's.
func newFakeHypervisor() *fakeHypervisor {
	return &fakeHypervisor{objects: map[string]string{
		"domain muster-n7": "<uuid>1</uuid>", "active domain muster-n7": "",
		"network default": "<uuid>2</uuid>", "active network default": "",
		"pool default": "<uuid>3</uuid>", "active pool default": "",
	}}
}

var errInterrupted = errors.New("cut off")

func (h *fakeHypervisor) virsh(_ context.Context, stdin string, args ...string) (string, error) {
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

func element(name, xml string) string {
	return regexp.MustCompile(`<` + name + `>(.*)</`).FindStringSubmatch(xml)[1]
}

// find returns the key of the object with a name or a UUID.
func (h *fakeHypervisor) find(kind, id string) string {
	for key, xml := range h.objects {
		if strings.Contains(xml, "<uuid>"+id+"<") {
			return key
		}
	}
	return kind + id
}

func (h *fakeHypervisor) do(stdin string, args []string) (string, error) {
	kind, command := "domain ", args[0]
	for prefix, name := range map[string]string{"net-": "network ", "pool-": "pool "} {
		if rest, ok := strings.CutPrefix(command, prefix); ok {
			kind, command = name, rest
		}
	}
	if _, active := h.objects["active pool muster"]; strings.HasPrefix(command, "vol-") && !active {
		return "", errors.New("the pool is not active")
	}
	switch command {
	case "list":
		names := strings.Fields(h.list("active "+kind, ""))
		if slices.Contains(args, "--all") {
			names = strings.Fields(h.list(kind, ""))
		}
		if slices.Contains(args, "--uuid") {
			for i, name := range names {
				names[i] = element("uuid", h.objects[kind+name])
			}
		}
		return strings.Join(names, "\n"), nil
	case "vol-list":
		return h.list("volume ", "   /images/x"), nil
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
		return "", h.add(kind+element("name", stdin), stdin)
	case "start":
		return "", h.add("active "+h.find(kind, args[1]), "")
	case "destroy":
		return "", h.remove("active " + h.find(kind, args[1]))
	case "undefine":
		return "", h.remove(h.find(kind, args[1]))
	case "refresh", "delete":
		return "", nil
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
		Content: []string{content}, CPUs: 2, Virsh: h.virsh,
		Disk: func(_ context.Context, path string) error { return os.WriteFile(path, []byte(content), 0o600) },
	}
}

func TestLibvirt_CreatesAndRemovesSite(t *testing.T) {
	h, before := newFakeHypervisor(), newFakeHypervisor()
	err := h.site("v1").Up(t.Context(), 2)
	require.NoError(t, err)
	require.Equal(t, " muster-n1\n muster-n2\n muster-n7\n", h.list("active domain ", ""))
	require.Equal(t, " default\n muster\n", h.list("active network ", ""))
	require.Contains(t, h.objects["domain muster-n2"], "<source file='/images/muster-n2.qcow2'/>")
	up := maps.Clone(h.objects)

	err = h.site("v1").Up(t.Context(), 2)
	require.NoError(t, err)
	require.Equal(t, up, h.objects, "Up is idempotent")
	err = h.site("v2").Up(t.Context(), 2)
	require.ErrorIs(t, err, ErrSiteMismatch)
	require.Equal(t, up, h.objects)

	require.NoError(t, h.remove("active domain muster-n2")) // the user powered it off
	err = h.site("v1").Up(t.Context(), 3)
	require.NoError(t, err)
	require.Contains(t, h.objects, "active domain muster-n2")
	require.Contains(t, h.objects, "active domain muster-n3", "a site can grow")

	require.NoError(t, h.site("").Down(t.Context()))
	require.Equal(t, before.objects, h.objects, "unrelated objects are kept")
	require.NoError(t, h.site("").Down(t.Context()))
}

func TestLibvirt_ResumesInterruptedRun(t *testing.T) {
	whole := newFakeHypervisor()
	err := whole.site("v1").Up(t.Context(), 2)
	require.NoError(t, err)
	for cut := 1; cut <= whole.calls; cut++ {
		for _, late := range []bool{false, true} {
			h := newFakeHypervisor()
			h.fails, h.late = cut, late
			err := h.site("v1").Up(t.Context(), 2)
			require.ErrorIs(t, err, errInterrupted)
			half := maps.Clone(h.objects)
			err = h.site("v1").Up(t.Context(), 2)
			require.NoError(t, err, "after call %d", cut)
			require.Equal(t, whole.objects, h.objects, "after call %d", cut)

			h.objects = half
			require.NoError(t, h.site("v1").Down(t.Context()), "after call %d", cut)
			require.Equal(t, newFakeHypervisor().objects, h.objects)
		}
	}
}

func TestLibvirt_LeavesResourcesOfTheSameNameAlone(t *testing.T) {
	for _, object := range []string{"domain muster-n2", "network muster", "pool muster"} {
		h := newFakeHypervisor()
		h.objects[object] = "<uuid>4</uuid>"
		h.objects["active "+object] = ""
		before := maps.Clone(h.objects)
		require.ErrorIs(t, h.site("v1").Up(t.Context(), 2), ErrNameTaken)
		require.Equal(t, before, h.objects)
		require.NoError(t, h.site("").Down(t.Context()))
		require.Equal(t, before, h.objects)
	}
}

func TestLibvirt_KeepsPoolWithOtherVolumes(t *testing.T) {
	h := newFakeHypervisor()
	require.NoError(t, h.site("v1").Up(t.Context(), 1))
	h.objects["volume data.qcow2"] = ""
	require.NoError(t, h.site("").Down(t.Context()))
	require.Equal(t, " data.qcow2\n", h.list("volume ", ""))
	require.Contains(t, h.objects, "active pool muster")
}

func TestLibvirt_AddsHintsToErrors(t *testing.T) {
	for stderr, want := range map[string]string{
		"Failed to connect socket to '/run/libvirt/libvirt-sock': No such file":      "systemctl start libvirtd",
		"Failed to connect socket to '/run/libvirt/libvirt-sock': Permission denied": "add your user to the libvirt group",
		"authentication unavailable: no polkit agent available":                      "run as root",
		"unsupported configuration: No emulator found for arch 'aarch64'":            "qemu-system-arm",
		"operation failed: Unable to find any firmware to satisfy 'efi'":             "qemu-efi-aarch64",
	} {
		site := Site{Virsh: func(context.Context, string, ...string) (string, error) {
			return "", errors.New(stderr)
		}}
		err := site.Up(t.Context(), 1)
		require.ErrorContains(t, err, want)
		require.ErrorContains(t, site.Down(t.Context()), want)
	}
	t.Setenv("PATH", t.TempDir())
	require.ErrorContains(t, Site{}.Down(t.Context()), "apt-get install libvirt-daemon-system")
}

func TestLibvirt_DefinitionsAreValid(t *testing.T) {
	requireValid(t, "network", networkXML())
	requireValid(t, "storagepool", poolXML())
	for _, emulated := range []bool{false, true} {
		d := domain{Machine: Machines(1)[0], Arch: "x86_64", Disk: "/a&b", CPUs: 2, MemoryMiB: 4096, Emulated: emulated}
		requireValid(t, "domain", d.xml())
		require.Contains(t, d.xml(), "/a&amp;b")
		require.Equal(t, emulated, strings.Contains(d.xml(), "<domain type='qemu'"))
	}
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
		site.Emulated = !site.HasKVM(t.Context())
		err := site.Up(t.Context(), 1)
		require.NoError(t, err)
		machine := h.objects["domain muster-n1"]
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
