package unlock

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"slices"
)

// kind is the type of a message. All but hello and nonce messages have a fixed length.
type kind byte

const (
	kindHello   kind = 1 // multicast: discovers peers
	kindNonce   kind = 2 // reply to a hello: a nonce to sign, and revoked IDs
	kindRequest kind = 3 // the signed nonce, and the share sealed to the peer
	kindShare   kind = 4 // the share, sealed to the session key
)

// magic begins every message; its last byte is the version.
var magic = []byte("muster\x01")

const (
	headerSize = 7 + 1 + 16 + 32
	nonceSize  = 32
	// maxMessageSize is the size of a hello to maxPeers, which fits in the IPv6 minimum MTU (RFC 8200 §5).
	maxMessageSize = headerSize + maxPeers*tagSize
)

var bodySizes = map[kind]int{
	kindHello: 0, kindNonce: nonceSize, kindRequest: nonceSize + sealedSize + signatureSize, kindShare: sealedSize,
}

// message is a packet: a header, a body and an authentication tag for the recipient. A hello has up to 64 tags.
type message struct {
	kind kind
	from id
	// sessionKey is the requester's ephemeral key. All four messages carry it: the share is sealed to it, and it
	// prevents replays from earlier exchanges.
	sessionKey [32]byte
	body       []byte

	tags []byte
}

// payload returns the bytes that the tags authenticate.
func (m message) payload() []byte {
	return slices.Concat(magic, []byte{byte(m.kind)}, m.from[:], m.sessionKey[:], m.body)
}

func (m message) encode(to ...remote) []byte {
	text := m.payload()
	packet := text
	for _, t := range to {
		packet = append(packet, t.tag(t.id, text)...)
	}
	return packet
}

func decode(packet []byte) (m message, ok bool) {
	if len(packet) < headerSize || len(packet) > maxMessageSize || !bytes.HasPrefix(packet, magic) {
		return m, false
	}
	m.kind = kind(packet[7])
	m.from, m.sessionKey = id(packet[8:24]), [32]byte(packet[24:headerSize])
	size, known := bodySizes[m.kind]
	if !known || len(packet) < headerSize+size+tagSize {
		return m, false
	}
	if m.kind == kindNonce {
		size += (len(packet) - headerSize - size - tagSize) / idSize * idSize
	}
	m.body, m.tags = packet[headerSize:headerSize+size], packet[headerSize+size:]
	return m, len(m.tags) == tagSize || (m.kind == kindHello && len(m.tags)%tagSize == 0)
}

// isFor reports whether one of the tags is the sender's tag for self.
func (m message) isFor(self id, sender remote) bool {
	want := sender.tag(self, m.payload())
	for tag := range slices.Chunk(m.tags, tagSize) {
		if hmac.Equal(tag, want) {
			return true
		}
	}
	return false
}

// revoked returns the revoked IDs in a nonce message.
func (m message) revoked() (ids []id) {
	for one := range slices.Chunk(m.body[nonceSize:], idSize) {
		ids = append(ids, id(one))
	}
	return ids
}

// Fields of a request.
func (m message) nonce() []byte     { return m.body[:nonceSize] }
func (m message) share() []byte     { return m.body[nonceSize : nonceSize+sealedSize] }
func (m message) signature() []byte { return m.body[nonceSize+sealedSize:] }

// digest returns the hash to sign for a request to one peer. It covers everything before the signature.
func (m message) digest(to id) [32]byte {
	before := m.payload()[:headerSize+nonceSize+sealedSize]
	return sha256.Sum256(slices.Concat([]byte("muster unlock ask v1"), to[:], before))
}
