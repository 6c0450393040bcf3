package netboot

import (
	"bytes"
	"fmt"
	"net/netip"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/iana"

	"github.com/muster-edge/muster/upgrade/contract"
)

// clientKind is what asks on behalf of a machine.
type clientKind string

const (
	clientBIOS     clientKind = "BIOS"
	clientUEFI     clientKind = "UEFI"
	clientUEFIHTTP clientKind = "UEFI, by HTTP"
	clientIPXE     clientKind = "iPXE"
)

// firmware is what starts a machine.
type firmware struct {
	kind  clientKind
	arm64 bool // else x86-64
}

// firmwares are those that can start an image, by option 93. Mainboards use 7 and 9 for the same thing (errata of RFC
// 4578).
var firmwares = map[iana.Arch]firmware{
	iana.INTEL_X86PC: {clientBIOS, false}, iana.EFI_X86_64: {clientUEFI, false}, iana.EFI_BC: {clientUEFI, false},
	iana.EFI_X86_64_HTTP: {clientUEFIHTTP, false}, iana.EFI_ARM64: {clientUEFI, true},
	iana.EFI_ARM64_HTTP: {clientUEFIHTTP, true},
}

// bootClient is who wants something to start.
type bootClient struct {
	mac string // its MAC address
	firmware
	unsupported string // why the image cannot start there; empty: it can
}

// parseBootClient says who asks for an image of a platform. It is false for a request of a system that runs already,
// which is none of our business.
func parseBootClient(request *dhcpv4.DHCPv4, platform string) (c bootClient, ok bool) {
	kinds := request.ClientArch()
	if request.OpCode != dhcpv4.OpcodeBootRequest || len(request.ClientHWAddr) != 6 || len(kinds) == 0 {
		return c, false
	}
	c.mac = request.ClientHWAddr.String()
	for _, kind := range kinds {
		if f, known := firmwares[kind]; known && f.arm64 == isARM64(platform) {
			c.firmware = f
			break
		}
	}
	if c.kind == "" {
		c.unsupported = fmt.Sprintf("its firmware is %s (type %d), and the image is for %s", kinds[0], kinds[0], platform)
		return c, true
	}
	// iPXE also has the type of its firmware.
	if bytes.Contains(request.Options.Get(dhcpv4.OptionUserClassInformation), []byte("iPXE")) ||
		request.Options.Has(dhcpv4.OptionEtherboot) {
		c.kind = clientIPXE
	}
	return c, true
}

const (
	dhcpPort = 67
	// bootPort is where UEFI asks a second time (PXE 2.1, "boot server").
	bootPort = 4011
)

// The programs of iPXE. They can use the driver of the firmware that loaded them, so they know every card that could load
// them.
const (
	biosLoader  = "undionly.kpxe"
	uefiLoader  = "snponly.efi"
	arm64Loader = "ipxe-arm64.efi"
)

// loadersFor are those that start machines of a platform. The first one is for a DHCP server that names one for all.
func loadersFor(platform string) []string {
	if isARM64(platform) {
		return []string{arm64Loader}
	}
	return []string{biosLoader, uefiLoader}
}

func isARM64(platform string) bool { return !contract.HasBIOS(platform) }

func (f firmware) loader() string {
	switch {
	case f.arm64:
		return arm64Loader
	case f.kind == clientBIOS:
		return biosLoader
	}
	return uefiLoader
}

// skipBootMenu is option 43 for a BIOS: load the file that is named, show no menu (PXE 2.1, PXE_DISCOVERY_CONTROL bit
// 3). UEFI gets none, and then asks at bootPort. Neither does iPXE: it would take it for a menu, and load itself for
// ever (ipxe#913).
var skipBootMenu = []byte{6, 1, 8, 255}

// responder is where machines find what they start.
type responder struct {
	server netip.Addr
	url    func(mac, file string) string
}

// reply is what the machine is told that asks at a port of ours; nil if it did not ask what to start.
func (r responder) reply(request *dhcpv4.DHCPv4, c bootClient, port int) *dhcpv4.DHCPv4 {
	kind := dhcpv4.MessageTypeOffer
	switch msgType := request.MessageType(); {
	case port == dhcpPort && msgType == dhcpv4.MessageTypeDiscover:
	case port == bootPort && (msgType == dhcpv4.MessageTypeRequest || msgType == dhcpv4.MessageTypeInform):
		kind = dhcpv4.MessageTypeAck
	default:
		return nil
	}
	class, file := "PXEClient", c.loader()
	switch c.kind {
	case clientIPXE:
		file = r.url(c.mac, scriptFile)
	case clientUEFIHTTP:
		class, file = "HTTPClient", r.url(c.mac, file)
	}
	server := r.server.AsSlice()
	reply, err := dhcpv4.New(
		dhcpv4.WithReply(request),
		dhcpv4.WithClientIP(request.ClientIPAddr),
		dhcpv4.WithServerIP(server),
		dhcpv4.WithMessageType(kind),
		dhcpv4.WithOption(dhcpv4.OptServerIdentifier(server)),
		dhcpv4.WithOption(dhcpv4.OptClassIdentifier(class)),
		dhcpv4.WithOptionCopied(request, dhcpv4.OptionClientMachineIdentifier),
		// Some firmware reads the options, some the fields of the header.
		dhcpv4.WithOption(dhcpv4.OptTFTPServerName(r.server.String())),
		dhcpv4.WithOption(dhcpv4.OptBootFileName(file)),
	)
	if err != nil {
		return nil // no random number for an ID that is replaced anyway: the machine asks again
	}
	reply.ServerHostName, reply.BootFileName = r.server.String(), file
	if c.kind == clientBIOS {
		reply.UpdateOption(dhcpv4.OptGeneric(dhcpv4.OptionVendorSpecificInformation, skipBootMenu))
	}
	return reply
}
