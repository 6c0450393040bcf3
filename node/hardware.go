package node

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"strings"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
)

// hardwareHash identifies a machine to its site, so that the ledger shows whether two identities belong to one machine.
//
// The key derives from the oldest known token, so that token rotation does not change the hash.
func hardwareHash(networks token.Networks, hardware identity.Hardware) string {
	oldest := append([]token.Network{networks.Current}, networks.Previous...)[len(networks.Previous)]
	key := oldest.Key("hardware")
	mac := hmac.New(sha256.New, key[:])
	mac.Write([]byte(hardware.ID + "\n" + strings.Join(hardware.MACs, "\n")))
	return hex.EncodeToString(mac.Sum(nil)[:16])
}
