package upgrade

import (
	"bytes"
	"crypto/x509"
	"encoding/binary"
	"os"

	"github.com/muster-edge/muster/upgrade/grub"
)

// efiVarsDir has a file for each variable of the firmware: four bytes of attributes, and the value.
const efiVarsDir = "/sys/firmware/efi/efivars/"

// SecureBootEnabled tells whether the machine below root started with Secure Boot.
func SecureBootEnabled(root string) bool {
	value, _ := os.ReadFile(root + efiVarsDir + "SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c") // absent: no
	return len(value) == 5 && value[4] == 1
}

// isTrusted tells whether this machine's firmware knows who signed the first loader. Microsoft signs with another certificate
// every some years, and old machines do not have the next one.
func isTrusted(files grub.Files) bool {
	value, err := os.ReadFile(efiVarsDir + "db-d719b2cb-3d3a-4596-a3bc-dad00e67656f")
	return err == nil && len(value) > 4 && isSignedBy(files.DefaultLoader(), value[4:])
}

// isSignedBy looks in a program for the name of a certificate in a list of the firmware's (UEFI specification 2.10, 32.4.1).
// Whether the signature is right is for the firmware to say.
func isSignedBy(executable, lists []byte) bool {
	const header, owner = 28, 16
	for len(lists) >= header {
		size := binary.LittleEndian.Uint32(lists[16:])
		skip, each := binary.LittleEndian.Uint32(lists[20:]), binary.LittleEndian.Uint32(lists[24:])
		if uint64(size) > uint64(len(lists)) || uint64(header)+uint64(skip)+uint64(each) > uint64(size) || each <= owner {
			return false
		}
		for entries := lists[header+skip : size]; len(entries) >= int(each); entries = entries[each:] {
			certificate, err := x509.ParseCertificate(entries[owner:each]) // hashes are in such lists, too
			if err == nil && bytes.Contains(executable, certificate.RawSubject) {
				return true
			}
		}
		lists = lists[size:]
	}
	return false
}
