package libvirt

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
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
	// objects holds definitions by kind and name, as in "volume POOL/x" and "domain x". "active domain x" is a running one.
	objects map[string]string
	noKVM   bool
	calls   int
	fails   int  // the 1-based number of the call that fails; 0 for none
	late    bool // the call fails after taking effect
}

// newFakeHypervisor returns a hypervisor with unrelated resources whose names resemble Muster's.
func newFakeHypervisor() *fakeHypervisor {
	return &fakeHypervisor{objects: map[string]string{
		"domain lab-7": "<uuid>1</uuid>", "active domain lab-7": "",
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
	if strings.HasPrefix(command, "vol-") {
		args = slices.DeleteFunc(slices.Clone(args), func(arg string) bool { return arg == "--pool" || arg == "--sparse" })
		if _, active := h.objects["active pool "+args[1]]; !active {
			return "", errors.New("the pool is not active")
		}
		kind = "volume " + args[1] + "/"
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
		return h.list(kind, "   /images/x"), nil
	case "domcapabilities":
		if h.noKVM {
			return "", errors.New("KVM is not supported by '/usr/bin/qemu-system-x86_64' on this host")
		}
		return "<domainCapabilities>", nil
	case "vol-create-as":
		return "", h.add(kind+args[2], strings.Join(args[3:], " "))
	case "vol-upload":
		text, err := os.ReadFile(args[3])
		h.objects[kind+args[2]] += " " + string(text)
		return "", err
	case "vol-info":
		return "Name: " + args[2] + "\nCapacity:       " + strings.Fields(h.objects[kind+args[2]])[0] + " bytes\n", nil
	case "vol-path":
		return "/images/" + args[2] + "\n\n", nil
	case "vol-delete":
		return "", h.remove(kind + args[2])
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

var testNetwork = Network{Subnet: netip.MustParsePrefix("192.168.177.0/24"), VIP: netip.MustParseAddr("192.168.177.200")}

// site returns the Site "lab" on h, whose source contains content.
func (h *fakeHypervisor) site(content string) Site {
	write := func(_ context.Context, path string) error { return os.WriteFile(path, []byte(content), 0o600) }
	return Site{
		Name: "lab", Network: testNetwork, Source: Source{Content: []string{content}, Write: write},
		Hardware: Hardware{CPUs: 2, MemoryMiB: 4096}, Virsh: h.virsh,
	}
}

func TestLibvirt_CreatesAndRemovesSite(t *testing.T) {
	h, before := newFakeHypervisor(), newFakeHypervisor()
	err := h.site("v1").Up(t.Context(), 2)
	require.NoError(t, err)
	require.Equal(t, " lab-1\n lab-2\n lab-7\n", h.list("active domain ", ""))
	require.Equal(t, " default\n muster-lab\n", h.list("active network ", ""))
	require.Contains(t, h.objects["domain lab-2"], "-lab-2-vda.qcow2'/>")
	up := maps.Clone(h.objects)

	err = h.site("v1").Up(t.Context(), 2)
	require.NoError(t, err)
	require.Equal(t, up, h.objects, "Up is idempotent")
	err = h.site("v2").Up(t.Context(), 2)
	require.ErrorIs(t, err, ErrSiteMismatch)
	require.Equal(t, up, h.objects)

	require.NoError(t, h.remove("active domain lab-2")) // the user powered it off
	err = h.site("v1").Up(t.Context(), 3)
	require.NoError(t, err)
	require.Contains(t, h.objects, "active domain lab-2")
	require.Contains(t, h.objects, "active domain lab-3", "a site can grow")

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
	for _, object := range []string{"domain lab-2", "network muster-lab", "pool muster-lab"} {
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
	h.objects["volume muster-lab/data.qcow2"] = ""
	require.NoError(t, h.site("").Down(t.Context()))
	require.Equal(t, " data.qcow2\n", h.list("volume muster-lab/", ""))
	require.Contains(t, h.objects, "active pool muster-lab")
}

func TestLibvirt_AddsHintsToErrors(t *testing.T) {
	for stderr, want := range map[string]string{
		"Failed to connect socket to '/run/libvirt/libvirt-sock': No such file":      "systemctl start libvirtd",
		"Failed to connect socket to '/run/libvirt/libvirt-sock': Permission denied": "add your user to the libvirt group",
		"authentication unavailable: no polkit agent available":                      "run as root",
		"unsupported configuration: No emulator found for arch 'aarch64'":            "qemu-system-arm",
		"operation failed: Unable to find any firmware to satisfy 'efi'":             "qemu-efi-aarch64",
	} {
		site := Site{Name: "lab", Virsh: func(context.Context, string, ...string) (string, error) {
			return "", errors.New(stderr)
		}}
		err := site.Up(t.Context(), 1)
		require.ErrorContains(t, err, want)
		require.ErrorContains(t, site.Down(t.Context()), want)
	}
	t.Setenv("PATH", t.TempDir())
	require.ErrorContains(t, Site{}.Down(t.Context()), "apt-get install libvirt-daemon-system")
}

func TestLibvirt_KeepsSitesApart(t *testing.T) {
	h := newFakeHypervisor()
	first, second := h.site("v1"), h.site("v1")
	second.Name = "lab-1"
	require.NoError(t, first.Up(t.Context(), 2))
	alone := maps.Clone(h.objects)
	for want, site := range map[int]Site{2: first, 0: second} {
		size, err := site.Size(t.Context())
		require.NoError(t, err)
		require.Equal(t, want, size)
	}

	require.NoError(t, second.Up(t.Context(), 2))
	require.NotEqual(t, first.bridge(), second.bridge())
	require.Contains(t, h.objects["domain lab-1-2"], "<source network='muster-lab-1'/>")
	require.NoError(t, Site{Name: second.Name, Virsh: h.virsh}.Down(t.Context()))
	require.Equal(t, alone, h.objects)
}

func TestLibvirt_AddsMachinesFromAnotherSource(t *testing.T) {
	h := newFakeHypervisor()
	disk, iso := h.site("disk"), h.site("iso")
	iso.Source.IsISO = true
	iso.ExtraDisks = []int64{5 << 30}
	require.NoError(t, disk.Up(t.Context(), 2))
	require.ErrorIs(t, iso.Up(t.Context(), 2), ErrSiteMismatch, "no machine would come from the ISO")
	require.NoError(t, iso.Up(t.Context(), 3))

	volume := func(name string) string { return h.objects["volume muster-lab/"+name] }
	machines := disk.Machines(3)
	require.Contains(t, volume(disk.Source.diskVolume(machines[1], 0)), "--backing-vol "+disk.Source.volume())
	require.Contains(t, volume(disk.Source.volume()), "disk")
	require.NotContains(t, h.objects["domain lab-2"], "cdrom")
	require.Equal(t, "34359738368 --allocation 0 --format qcow2", volume(iso.Source.diskVolume(machines[2], 0)))
	require.Equal(t, "5368709120 --allocation 0 --format qcow2", volume(iso.Source.diskVolume(machines[2], 1)))
	require.Contains(t, h.objects["domain lab-3"], "<source file='/images/"+iso.Source.volume()+"'/>")

	up := maps.Clone(h.objects)
	for _, site := range []Site{disk, iso} {
		require.NoError(t, h.remove("active domain lab-1"))
		require.NoError(t, site.Up(t.Context(), 3))
		require.Equal(t, up, h.objects)
	}
	require.NoError(t, disk.Down(t.Context()))
	require.Equal(t, newFakeHypervisor().objects, h.objects)
}

func TestLibvirt_SystemDiskFitsLargeDiskImage(t *testing.T) {
	h := newFakeHypervisor()
	site := h.site("v1")
	require.NoError(t, site.Up(t.Context(), 1))
	h.objects["volume muster-lab/"+site.Source.volume()] = "68719476736"
	require.NoError(t, site.Up(t.Context(), 2))
	require.Contains(t, h.objects["volume muster-lab/"+site.Source.diskVolume(site.Machines(2)[1], 0)], "68719476736 ")
}

func TestLibvirt_ReplacesNetworkWithoutMachines(t *testing.T) {
	h := newFakeHypervisor()
	site := h.site("v1")
	site.Source.Write = func(context.Context, string) error { return errInterrupted }
	require.ErrorIs(t, site.Up(t.Context(), 1), errInterrupted)

	site = h.site("v1")
	var err error
	site.Network, err = site.ChooseNetwork(netip.MustParseAddr("10.1.2.3"))
	require.NoError(t, err)
	require.NoError(t, site.Up(t.Context(), 1))
	require.Contains(t, h.objects["network muster-lab"], "<ip address='10.1.2.1'")
}

func TestLibvirt_DefinitionsAreValid(t *testing.T) {
	site := newFakeHypervisor().site("v1")
	requireValid(t, "network", site.networkXML())
	requireValid(t, "storagepool", site.poolXML())
	for _, arch := range []string{"x86_64", "aarch64"} {
		for _, on := range []bool{false, true} {
			d := domain{
				Machine: site.Machines(1)[0], Hardware: Hardware{CPUs: 2, MemoryMiB: 4096, Emulated: on, UEFI: on, TPM: on},
				Arch: arch, Network: "net", DiskPaths: []string{"/a&b", "/data"}, ISOPath: "/iso",
			}
			requireValid(t, "domain", d.xml())
			require.Contains(t, d.xml(), "/a&amp;b")
			require.Contains(t, d.xml(), "dev='vdb'")
			require.Equal(t, on, strings.Contains(d.xml(), "<domain type='qemu'"))
			require.Equal(t, on, strings.Contains(d.xml(), "<tpm "))
			require.Equal(t, on || arch == "aarch64", strings.Contains(d.xml(), "firmware='efi'"))
		}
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
		site.Source.Platform = "linux/arm64"
		site.Emulated = !site.HasKVM(t.Context())
		err := site.Up(t.Context(), 1)
		require.NoError(t, err)
		machine := h.objects["domain lab-1"]
		require.Contains(t, machine, "<type arch='aarch64' machine='virt'>")
		require.Contains(t, machine, "<os firmware='efi'>")
		require.Equal(t, noKVM, strings.Contains(machine, "cortex-a72"))
		requireValid(t, "domain", machine)
	}
}

func TestLibvirt_AddsNoHintForOtherCauses(t *testing.T) {
	t.Setenv("LIBVIRT_DEFAULT_URI", "qemu+ssh://host/system")
	for _, stderr := range []string{
		"Could not open '/var/lib/libvirt/images/lab-1.qcow2': Permission denied",
		"Cannot recv data: ops@host: Permission denied (publickey).",
	} {
		virsh := Virsh(func(context.Context, string, ...string) (string, error) { return "", errors.New(stderr) })
		_, err := virsh.run(t.Context(), "", "start")
		require.EqualError(t, err, "virsh start: "+stderr+" (LIBVIRT_DEFAULT_URI is qemu+ssh://host/system)")
	}
}
