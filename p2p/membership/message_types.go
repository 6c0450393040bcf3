package membership

import (
	"encoding/binary"
	"errors"

	"golang.org/x/crypto/cryptobyte"
)

// Memberlist's message types, as far as Muster's packets have them. It would also take compressed ones, and unpack
// 16 KB to 20 MB.
const (
	typePing         = 0
	typeIndirectPing = 1
	typeAck          = 2
	typeSuspect      = 3
	typeAlive        = 4
	typeDead         = 5
	typeCompound     = 7 // several others
	typeUser         = 8 // a fact
	typeNack         = 11
	typeChecksum     = 12 // of what follows

	checksumSize = 5 // with its type
)

var errUnsupportedMessage = errors.New("it holds a kind of message that no node sends")

// isAllowedPacket tells whether a packet is one that Muster sends: a message or a compound of them, with or without a
// checksum. News travels in compounds. Of questions there is one at most: memberlist asks somebody else for each, and
// 255 fit in a packet.
func isAllowedPacket(packet []byte) bool {
	if len(packet) >= checksumSize && packet[0] == typeChecksum {
		packet = packet[checksumSize:]
	}
	if len(packet) < 2 || packet[0] != typeCompound {
		return isAllowedMessage(packet)
	}
	parts := cryptobyte.String(packet[2:])
	var sizes []byte
	if !parts.ReadBytes(&sizes, 2*int(packet[1])) {
		return false
	}
	pings := 0
	for ; len(sizes) > 0; sizes = sizes[2:] {
		var part []byte
		if !parts.ReadBytes(&part, int(binary.BigEndian.Uint16(sizes))) || !isAllowedMessage(part) {
			return false
		}
		if part[0] == typePing || part[0] == typeIndirectPing {
			pings++
		}
	}
	return pings <= 1
}

func isAllowedMessage(b []byte) bool {
	if len(b) == 0 {
		return false
	}
	switch b[0] {
	case typePing, typeIndirectPing, typeAck, typeSuspect, typeAlive, typeDead, typeUser, typeNack:
		return true
	}
	return false
}
