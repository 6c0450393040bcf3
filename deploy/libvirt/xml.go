package libvirt

import (
	_ "embed" // the definitions
	"strings"
	"text/template"
)

var (
	//go:embed network.xml
	networkXML string
	//go:embed domain.xml
	domainText string

	domainTemplate = template.Must(template.New("domain").Parse(domainText))
)

// domain is a machine. Type is kvm or qemu, Arch libvirt's name for the processor, Disk a path.
type domain struct{ Type, Arch, Name, Disk string }

// xml defines the machine. One with arm64 starts by UEFI alone, and its boot loader is not signed. An emulated one has a
// processor that does not sign pointers, which makes the kernel's start four times as long.
func (d domain) xml() string {
	var text strings.Builder
	if err := domainTemplate.Execute(&text, d); err != nil {
		panic(err) // a field that is not there
	}
	return text.String()
}

// archOf returns libvirt's name for the processor of an image's platform.
func archOf(platform string) string {
	if strings.HasPrefix(platform, "linux/arm64") { // and its variants
		return "aarch64"
	}
	return "x86_64"
}
