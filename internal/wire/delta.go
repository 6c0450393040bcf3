package wire

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// Gossip's pings are 170 bytes and Raft's heartbeats 350, mostly names, and differ from the one before
// in a checksum and a counter, or in nothing. Packets on one stream are therefore sent as what
// differs from one of the few before: an idle site's bytes are pings and heartbeats.
//
// A packet is
//
//	size      uvarint
//	its bytes, when size is 0 or more than maxDeltaPacket; otherwise
//	base      1 byte: how many packets back the one is that it is compared
//	          with, 1 to historySize, or 0 for an empty one
//	then, until size is reached, (same, differ, bytes): that many bytes as in
//	the base at the same place, then that many given here; two uvarints
//
// Only packets that are coded count as packets before. What lies beyond the end
// of the base is never the same.
const (
	maxDeltaPacket = 1 << 10
	historySize    = 4
)

// ErrEncoding says that a packet is none that Encode made.
var ErrEncoding = errors.New("packet: coding is wrong")

// DeltaCodec codes the packets of one direction of a stream. It holds the newest coded ones of a stream, newest first.
type DeltaCodec [historySize][]byte

func (c *DeltaCodec) add(packet []byte) {
	oldest := c[historySize-1]
	copy(c[1:], c[:historySize-1])
	c[0] = append(oldest[:0], packet...)
}

// Encode appends packet as it goes onto the stream.
func (c *DeltaCodec) Encode(b, packet []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(packet)))
	if len(packet) == 0 || len(packet) > maxDeltaPacket {
		return append(b, packet...)
	}
	best := appendDelta([]byte{0}, nil, packet)
	for i, base := range c {
		if len(base) == 0 {
			continue
		}
		if delta := appendDelta([]byte{byte(i + 1)}, base, packet); len(delta) < len(best) {
			best = delta
		}
	}
	c.add(packet)
	return append(b, best...)
}

// minMatchLen is how many equal bytes are worth the two that naming them costs.
const minMatchLen = 3

func appendDelta(b, base, packet []byte) []byte {
	for offset := 0; offset < len(packet); {
		same := matchLen(base, packet, offset)
		end := offset + same
		for end < len(packet) && matchLen(base, packet, end) < minMatchLen {
			end++
		}
		b = binary.AppendUvarint(b, uint64(same))
		b = binary.AppendUvarint(b, uint64(end-offset-same))
		b = append(b, packet[offset+same:end]...)
		offset = end
	}
	return b
}

// matchLen counts the bytes from at on that are the same in both.
func matchLen(base, packet []byte, offset int) int {
	n := 0
	for i := offset; i < min(len(base), len(packet)) && base[i] == packet[i]; i++ {
		n++
	}
	return n
}

// Decode reads a packet of at most limit bytes. An error at the end of a packet
// is io.EOF, in its middle io.ErrUnexpectedEOF.
func (c *DeltaCodec) Decode(r *bufio.Reader, limit int) ([]byte, error) {
	size, err := binary.ReadUvarint(r)
	if err != nil {
		return nil, err
	}
	if size > uint64(limit) {
		return nil, fmt.Errorf("%w: %d bytes, limit %d", ErrEncoding, size, limit)
	}
	packet := make([]byte, size)
	if size == 0 || size > maxDeltaPacket {
		_, err := io.ReadFull(r, packet)
		return packet, unexpectedEOF(err)
	}
	back, err := r.ReadByte()
	if err != nil {
		return nil, unexpectedEOF(err)
	}
	if back > historySize {
		return nil, fmt.Errorf("%w: %d packets back", ErrEncoding, back)
	}
	var base []byte
	if back > 0 {
		base = c[back-1]
	}
	for offset := 0; offset < len(packet); {
		var n [2]uint64
		for i := range n {
			if n[i], err = binary.ReadUvarint(r); err != nil {
				return nil, unexpectedEOF(err)
			}
		}
		left := uint64(len(packet) - offset)
		matched := base[min(offset, len(base)):]
		fits := n[0] <= min(left, uint64(len(matched))) && n[1] <= left-n[0]
		if !fits || n[0]+n[1] == 0 {
			return nil, fmt.Errorf("%w: %d and %d bytes at %d of %d", ErrEncoding, n[0], n[1], offset, size)
		}
		copy(packet[offset:], matched[:n[0]])
		offset += int(n[0])
		if _, err := io.ReadFull(r, packet[offset:offset+int(n[1])]); err != nil {
			return nil, unexpectedEOF(err)
		}
		offset += int(n[1])
	}
	c.add(packet)
	return packet, nil
}

func unexpectedEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
