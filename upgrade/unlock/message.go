package unlock

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"slices"
)

// kind of a message. Each has one length, but for the hello and the number.
type kind byte

const (
	kindHello   kind = 1 // to everybody on a link: who of these machines is here?
	kindNonce   kind = 2 // I am. Have your chip sign this. And these machines I answer no more.
	kindRequest kind = 3 // here it is; and my share, which you can open
	kindShare   kind = 4 // the share, for this start of yours alone
)

// magic begins every message; its last byte is the version.
var magic = []byte("muster\x01")

const (
	headerSize = 7 + 1 + 16 + 32
	nonceSize  = 32
	// maxMessageSize is a hello to as many as fit into a packet that every link carries (RFC 8200 §5).
	maxMessageSize = headerSize + maxPeers*tagSize
)

var bodySizes = map[kind]int{
	kindHello: 0, kindNonce: nonceSize, kindRequest: nonceSize + sealedSize + signatureSize, kindShare: sealedSize,
}

// message is a packet. Behind header and body it has a tag for whom it is meant; a hello has up to 64.
type message struct {
	kind kind
	from id
	// sessionKey is a key that a locked machine made for this one start. All four messages carry it: the share comes back
	// sealed to it, and an old message fits no new asking.
	sessionKey [32]byte
	body       []byte

	tags []byte
}

// payload is what tags prove.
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

// isFor tells whether one of the tags is the sender's for machine self.
func (m message) isFor(self id, sender remote) bool {
	want := sender.tag(self, m.payload())
	for tag := range slices.Chunk(m.tags, tagSize) {
		if hmac.Equal(tag, want) {
			return true
		}
	}
	return false
}

// revoked are the machines that a number names.
func (m message) revoked() (ids []id) {
	for one := range slices.Chunk(m.body[nonceSize:], idSize) {
		ids = append(ids, id(one))
	}
	return ids
}

// The parts of an ask.
func (m message) nonce() []byte     { return m.body[:nonceSize] }
func (m message) share() []byte     { return m.body[nonceSize : nonceSize+sealedSize] }
func (m message) signature() []byte { return m.body[nonceSize+sealedSize:] }

// digest is what the chip signs of an ask to one neighbour: everything before the signature.
func (m message) digest(to id) [32]byte {
	before := m.payload()[:headerSize+nonceSize+sealedSize]
	return sha256.Sum256(slices.Concat([]byte("muster unlock ask v1"), to[:], before))
}
