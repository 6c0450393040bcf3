package node

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"strings"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
)

// hardwareHash names a machine to its site without telling its serial number:
// whoever reads the ledger can see that two identities were one machine, and
// nobody outside of the network can try serial numbers against it.
//
// The key is the oldest token's that this node knows, so that a rotation does not
// make another machine of it.
func hardwareHash(networks token.Networks, hardware identity.Hardware) string {
	oldest := append([]token.Network{networks.Current}, networks.Previous...)[len(networks.Previous)]
	key := oldest.Key("hardware")
	mac := hmac.New(sha256.New, key[:])
	mac.Write([]byte(hardware.ID + "\n" + strings.Join(hardware.MACs, "\n")))
	return hex.EncodeToString(mac.Sum(nil)[:16])
}
