package libvirt

import (
	"embed"
	"fmt"
	"net/netip"
	"strings"
	"text/template"
)

var (
	//go:embed *.xml
	definitions embed.FS
	templates   = template.Must(template.ParseFS(definitions, "*.xml"))
)

// resource is a domain, a network or a storage pool. Its fixed UUID distinguishes it from a user's resource of the same
// name, without any state that could be lost.
type resource struct{ Kind, Name, UUID string }

// uuidPrefix starts with "muster" in ASCII.
const uuidPrefix = "6d757374-6572-8000-"

var (
	network = resource{"network", "muster", uuidPrefix + "8001-000000000000"}
	pool    = resource{"pool", "muster", uuidPrefix + "8002-000000000000"}
)

// MaxMachines is far more than any host has memory for.
const MaxMachines = 100

// Machine is one of the site's virtual machines.
type Machine struct {
	resource
	MAC     string
	Address netip.Addr
}

// Machines returns the first count machines, whether or not they exist.
func Machines(count int) (all []Machine) {
	for i := 1; i <= count; i++ {
		all = append(all, Machine{
			resource: resource{"domain", fmt.Sprintf("muster-n%d", i), fmt.Sprintf("%s8000-%012d", uuidPrefix, i)},
			MAC:      fmt.Sprintf("52:54:00:6d:75:%02x", i),
			Address:  address(10 + i),
		})
	}
	return all
}

// logDir is where libvirt logs the output of each machine's QEMU.
const logDir = "/var/log/libvirt/qemu/"

// ConsoleLog returns the file in which libvirt records the serial console.
func (m Machine) ConsoleLog() string { return logDir + m.Name + "-console.log" }

// address returns an address in the subnet of network.xml.
func address(host int) netip.Addr { return netip.AddrFrom4([4]byte{192, 168, 177, byte(host)}) }

// domain is the data of domain.xml. Arch is libvirt's architecture name, and Disk is a path.
type domain struct {
	Machine
	Arch, Disk string
	CPUs       int
	MemoryMiB  int
	Emulated   bool
}

func (d domain) xml() string { return render("domain.xml", d) }

func poolXML() string { return render("pool.xml", pool) }

func networkXML() string {
	return render("network.xml", struct {
		resource
		Machines []Machine
	}{network, Machines(MaxMachines)})
}

func render(name string, data any) string {
	var text strings.Builder
	if err := templates.ExecuteTemplate(&text, name, data); err != nil {
		panic(err) // the template refers to a missing field
	}
	return text.String()
}

// archOf returns libvirt's architecture name for an image platform.
func archOf(platform string) string {
	if strings.HasPrefix(platform, "linux/arm64") { // and its variants
		return "aarch64"
	}
	return "x86_64"
}
