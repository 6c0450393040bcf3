package membership

import (
	"encoding/binary"
	"errors"

	"golang.org/x/crypto/cryptobyte"
)

// The memberlist message types that Muster sends. memberlist would also accept compressed messages, which can expand
// from 16 KB to 20 MB.
const (
	typePing         = 0
	typeIndirectPing = 1
	typeAck          = 2
	typeSuspect      = 3
	typeAlive        = 4
	typeDead         = 5
	typeCompound     = 7 // contains several messages
	typeUser         = 8 // a fact
	typeNack         = 11
	typeChecksum     = 12 // CRC of the rest of the packet

	checksumSize = 5 // including the type byte
)

var errUnsupportedMessage = errors.New("unsupported gossip message type")

// isAllowedPacket reports whether Muster could have sent packet: a single or compound message, with an optional
// checksum. Gossip travels in compounds. A compound may contain at most one ping, because memberlist sends a packet for
// each and 255 would fit.
func isAllowedPacket(packet []byte) bool {
	messages, ok := splitPacket(packet)
	pings := 0
	for _, message := range messages {
		if !isAllowedMessage(message) {
			return false
		}
		if message[0] == typePing || message[0] == typeIndirectPing {
			pings++
		}
	}
	return ok && pings <= 1
}

// splitPacket returns the messages in a packet, which may be empty. It returns false for a truncated compound.
func splitPacket(packet []byte) (messages [][]byte, ok bool) {
	if len(packet) >= checksumSize && packet[0] == typeChecksum {
		packet = packet[checksumSize:]
	}
	if len(packet) < 2 || packet[0] != typeCompound {
		return [][]byte{packet}, true
	}
	parts := cryptobyte.String(packet[2:])
	var sizes []byte
	if !parts.ReadBytes(&sizes, 2*int(packet[1])) {
		return nil, false
	}
	for ; len(sizes) > 0; sizes = sizes[2:] {
		var part []byte
		if !parts.ReadBytes(&part, int(binary.BigEndian.Uint16(sizes))) {
			return nil, false
		}
		messages = append(messages, part)
	}
	return messages, true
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
