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

// domain is a virtual machine. Type is kvm or qemu, Arch is libvirt's architecture name, and Disk is a path.
type domain struct{ Type, Arch, Name, Disk string }

// xml returns the domain definition. An arm64 machine boots only with UEFI, and its boot loader is unsigned. An
// emulated one gets a CPU without pointer authentication, which would make the kernel boot four times slower.
func (d domain) xml() string {
	var text strings.Builder
	if err := domainTemplate.Execute(&text, d); err != nil {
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
