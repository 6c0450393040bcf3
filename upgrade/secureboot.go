package upgrade

import (
	"bytes"
	"crypto/x509"
	"encoding/binary"
	"os"

	"github.com/muster-edge/muster/upgrade/grub"
)

// efiVarsDir has one file per EFI variable: four bytes of attributes, then the value.
const efiVarsDir = "/sys/firmware/efi/efivars/"

// secureBootEnabled reports whether the system booted with Secure Boot.
func secureBootEnabled() bool {
	value, _ := os.ReadFile(efiVarsDir + "SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c") // absent means disabled
	return len(value) == 5 && value[4] == 1
}

// isTrusted reports whether the firmware's signature database has the signer of the first-stage loader. Microsoft
// rotates its certificate every few years, and old machines lack the new one.
func isTrusted(files grub.Files) bool {
	value, err := os.ReadFile(efiVarsDir + "db-d719b2cb-3d3a-4596-a3bc-dad00e67656f")
	return err == nil && len(value) > 4 && isSignedBy(files.DefaultLoader(), value[4:])
}

// isSignedBy reports whether the executable contains the subject of a certificate in the EFI signature lists (UEFI
// specification 2.10, 32.4.1). Verifying the signature is left to the firmware.
func isSignedBy(executable, lists []byte) bool {
	const header, owner = 28, 16
	for len(lists) >= header {
		size := binary.LittleEndian.Uint32(lists[16:])
		skip, each := binary.LittleEndian.Uint32(lists[20:]), binary.LittleEndian.Uint32(lists[24:])
		if uint64(size) > uint64(len(lists)) || uint64(header)+uint64(skip)+uint64(each) > uint64(size) || each <= owner {
			return false
		}
		for entries := lists[header+skip : size]; len(entries) >= int(each); entries = entries[each:] {
			certificate, err := x509.ParseCertificate(entries[owner:each]) // the lists also contain hashes
			if err == nil && bytes.Contains(executable, certificate.RawSubject) {
				return true
			}
		}
		lists = lists[size:]
	}
	return false
}
