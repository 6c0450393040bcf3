package discovery

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/token"
)

// Nodes of one network find each other on a LAN with multicast DNS messages (RFC
// 6762) about one name that is derived from the token and the network_id: a
// question for its TXT record, and answers that carry one. The record is sealed,
// so that a stranger neither reads who is there nor can invent somebody: base64 of nonce
// (24) ‖ XChaCha20-Poly1305 of version (1) ‖ port (2) ‖ peer ID, with the name as
// additional data. The address is the one that the packet comes from, which can
// never be stale, and an answer is under 200 bytes on the wire.
const (
	mdnsVersion   = 1
	maxMDNSPeerID = 64 // bytes
)

// mdnsCodec speaks the messages of one network.
type mdnsCodec struct {
	name   string // fully qualified, lower case
	cipher token.Cipher
	query  []byte
}

// announcement is what an answer says.
type announcement struct {
	id   peer.ID
	port uint16
}

func newMDNSCodec(n token.Network) *mdnsCodec {
	name := "_" + n.Label("mdns") + "._udp.local."
	return &mdnsCodec{name: name, cipher: n.Cipher("mdns"), query: TXTQuestion(name)}
}

func (c *mdnsCodec) encode(a announcement) ([]byte, error) {
	plain := append(binary.BigEndian.AppendUint16([]byte{mdnsVersion}, a.port), a.id...)
	if len(a.id) > maxMDNSPeerID {
		return nil, fmt.Errorf("announce: a peer ID of %d bytes", len(a.id))
	}
	return TXTAnswer(c.name, base64.StdEncoding.EncodeToString(c.cipher.Seal(plain, []byte(c.name))))
}

// decode returns whether a packet asks for us, or else whom it announces. Packets
// of others, whole or not, are errors; on a LAN they are the most.
func (c *mdnsCodec) decode(packet []byte) (isQuery bool, a announcement, err error) {
	isQuery, text, err := ParseTXT(packet, c.name)
	if isQuery || err != nil {
		return isQuery, announcement{}, err
	}
	sealed, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return false, announcement{}, errUnrelated
	}
	a, err = c.open(sealed)
	return false, a, err
}

func (c *mdnsCodec) open(sealed []byte) (announcement, error) {
	plain, err := c.cipher.Open(sealed, []byte(c.name))
	if err != nil {
		return announcement{}, errUnrelated
	}
	if len(plain) < 3 || plain[0] < mdnsVersion {
		return announcement{}, errors.New("no announcement")
	}
	port := binary.BigEndian.Uint16(plain[1:])
	id, err := peer.IDFromBytes(plain[3:])
	if err != nil || port == 0 {
		return announcement{}, errors.New("no announcement")
	}
	return announcement{id: id, port: port}, nil
}
