package libvirt

import (
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"fmt"
	"net/netip"
	"strings"
	"text/template"
)

var (
	//go:embed *.xml
	definitions embed.FS
	templates   = template.Must(template.New("").Funcs(template.FuncMap{"diskName": diskName}).ParseFS(definitions, "*.xml"))
)

// resource is a domain, a network or a storage pool. Its UUID follows from the site's name. That distinguishes it from a
// user's resource of the same name, without any state that could be lost.
type resource struct{ Kind, Name, UUID string }

// uuid returns a UUID that starts with "muster" in ASCII. The number of a machine is its index, counted from 1.
func (s Site) uuid(number int) string {
	return fmt.Sprintf("6d757374-6572-8000-8%03d-%s", number, digest(s.Name))
}

func (s Site) network() resource { return resource{"network", "muster-" + s.Name, s.uuid(998)} }
func (s Site) pool() resource    { return resource{"pool", "muster-" + s.Name, s.uuid(999)} }

// bridge returns the name of the network's interface on the host. Linux allows 15 characters.
func (s Site) bridge() string { return "virbr-" + digest(s.Name)[:9] }

// digest returns 12 hexadecimal digits that identify a list of strings.
func digest(parts ...string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", parts))
	return hex.EncodeToString(sum[:6])
}

// Limits of a site. MaxMachines is far more than any host has memory for.
const (
	MaxMachines   = 100
	MaxExtraDisks = 8
)

// Machine is one of the site's virtual machines.
type Machine struct {
	resource
	MAC     string
	Address netip.Addr // invalid if the site has no subnet
}

// Machines returns the first count machines, whether or not they exist.
func (s Site) Machines(count int) (all []Machine) {
	id, address := digest(s.Name), s.Network.address(firstMachineHost)
	for i := 1; i <= count; i++ {
		if address == s.Network.VIP {
			address = address.Next()
		}
		all = append(all, Machine{
			resource: resource{"domain", fmt.Sprintf("%s-%d", s.Name, i), s.uuid(i)},
			MAC:      fmt.Sprintf("52:54:00:%s:%s:%02x", id[:2], id[2:4], i),
			Address:  address,
		})
		address = address.Next()
	}
	return all
}

// logDir is where libvirt logs the output of each machine's QEMU.
const logDir = "/var/log/libvirt/qemu/"

// ConsoleLog returns the file in which libvirt records the serial console.
func (m Machine) ConsoleLog() string { return logDir + m.Name + "-console.log" }

// diskName returns the name of a machine's disk, given its index. The first is the system disk.
func diskName(index int) string { return fmt.Sprintf("vd%c", 'a'+index) }

// domain is the data of domain.xml. Arch is libvirt's architecture name.
type domain struct {
	Machine
	Hardware
	Arch, Network, ISOPath string
	DiskPaths              []string
}

func (d domain) xml() string { return render("domain.xml", d) }

func (s Site) poolXML() string { return render("pool.xml", s.pool()) }

func (s Site) networkXML() string {
	return render("network.xml", struct {
		resource
		Bridge   string
		Gateway  netip.Addr
		Machines []Machine
	}{s.network(), s.bridge(), s.Network.address(gatewayHost), s.Machines(MaxMachines)})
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
