package discovery

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/multicast"
	"github.com/muster-edge/muster/p2p/token"
)

// Nodes find each other on a LAN with multicast DNS (RFC 6762) queries and responses for the TXT record of one name,
// which is derived from the token and the network_id. The record is encrypted and authenticated, so a host without the
// token can neither read nor forge it. It is the base64 encoding of nonce (24) ‖ XChaCha20-Poly1305 of version (1) ‖
// port (2) ‖ rank (1) ‖ flags (1) ‖ peer ID, with the name as additional data. The peer's address is the packet's
// source address, which is never stale. A response is under 200 bytes on the wire.
const (
	mdnsVersion     = 1
	mdnsHeaderSize  = 5
	mdnsFlagCrowded = 1
	maxMDNSPeerID   = 64 // bytes
)

// mdnsCodec encodes and decodes the messages of one network.
type mdnsCodec struct {
	name   string // fully qualified, lower case
	cipher token.Cipher
	query  []byte
}

// announcement is the content of a response.
type announcement struct {
	id      peer.ID
	port    uint16
	rank    Rank
	crowded bool
}

func newMDNSCodec(n token.Network) *mdnsCodec {
	name := multicast.NetworkName(n.MDNSLabel())
	return &mdnsCodec{name: name, cipher: n.Cipher("mdns"), query: multicast.TXTQuestion(name)}
}

func (c *mdnsCodec) encode(a announcement) ([]byte, error) {
	var flags byte
	if a.crowded {
		flags = mdnsFlagCrowded
	}
	plain := append(binary.BigEndian.AppendUint16([]byte{mdnsVersion}, a.port), byte(a.rank), flags)
	plain = append(plain, a.id...)
	if len(a.id) > maxMDNSPeerID {
		return nil, fmt.Errorf("encode announcement: peer ID of %d bytes is too long", len(a.id))
	}
	return multicast.TXTAnswer(c.name, base64.StdEncoding.EncodeToString(c.cipher.Seal(plain, []byte(c.name))))
}

// decode reports whether packet is a query for this network, or else returns its announcement. It returns an error for
// malformed and unrelated packets, which are the majority on a LAN.
func (c *mdnsCodec) decode(packet []byte) (isQuery bool, a announcement, err error) {
	isQuery, text, err := multicast.ParseTXT(packet, c.name)
	if isQuery || err != nil {
		return isQuery, announcement{}, err
	}
	sealed, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return false, announcement{}, multicast.ErrUnrelated
	}
	a, err = c.open(sealed)
	return false, a, err
}

func (c *mdnsCodec) open(sealed []byte) (announcement, error) {
	plain, err := c.cipher.Open(sealed, []byte(c.name))
	if err != nil {
		return announcement{}, multicast.ErrUnrelated
	}
	if len(plain) < mdnsHeaderSize || plain[0] < mdnsVersion {
		return announcement{}, errors.New("malformed announcement")
	}
	port := binary.BigEndian.Uint16(plain[1:])
	id, err := peer.IDFromBytes(plain[mdnsHeaderSize:])
	if err != nil || port == 0 {
		return announcement{}, errors.New("malformed announcement")
	}
	return announcement{id: id, port: port, rank: decodeRank(plain[3]), crowded: plain[4]&mdnsFlagCrowded != 0}, nil
}
