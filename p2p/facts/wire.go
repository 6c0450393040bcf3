package facts

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p/identity"
)

const (
	// MaxSize is the maximum size of a fact's body, in bytes. It is small because every change is sent to every node.
	MaxSize = 12 << 10

	// The format treats the body as opaque, so bodies from later releases are still forwarded.
	factFormat       = 1
	factContext      = "muster fact 1"
	maxPeerIDSize    = 64
	maxSignatureSize = 128
	maxFactVersion   = 1 << 62 // leaves headroom for increments
	MaxEncodedSize   = MaxSize + maxPeerIDSize + maxSignatureSize + 32
)

// ErrInvalid is wrapped by every error about a malformed or forged fact.
var ErrInvalid = errors.New("invalid fact")

// Fact is a node's signed record about itself. Body is opaque JSON that is forwarded byte for byte.
type Fact struct {
	ID        peer.ID
	Version   uint64
	Body      []byte
	Signature []byte
}

// Verify checks sizes, that the body is JSON, and that the node itself signed
// this body with this version. Errors wrap [ErrInvalid].
func (f Fact) Verify() error {
	if err := f.checkSizes(); err != nil {
		return err
	}
	if !json.Valid(f.Body) {
		return fmt.Errorf("%w: body is not JSON", ErrInvalid)
	}
	if err := identity.Verify(f.ID, factContext, f.signedBytes(), f.Signature); err != nil {
		return fmt.Errorf("%w: signature of %s: %w", ErrInvalid, f.ID, err)
	}
	return nil
}

func (f Fact) checkSizes() error {
	switch {
	case len(f.ID) == 0 || len(f.ID) > maxPeerIDSize:
		return fmt.Errorf("%w: peer ID of %d bytes", ErrInvalid, len(f.ID))
	case f.Version == 0 || f.Version > maxFactVersion:
		return fmt.Errorf("%w: version %d", ErrInvalid, f.Version)
	case len(f.Body) > MaxSize:
		return fmt.Errorf("%w: body of %d bytes, limit %d", ErrInvalid, len(f.Body), MaxSize)
	case len(f.Signature) == 0 || len(f.Signature) > maxSignatureSize:
		return fmt.Errorf("%w: signature of %d bytes", ErrInvalid, len(f.Signature))
	}
	return nil
}

// signedBytes returns the signed message. It omits the ID, which the key implies.
func (f Fact) signedBytes() []byte {
	return append(binary.BigEndian.AppendUint64(nil, f.Version), f.Body...)
}

func (f Fact) equal(o Fact) bool {
	return f.ID == o.ID && f.Version == o.Version && bytes.Equal(f.Body, o.Body)
}

// MarshalBinary encodes the fact for the wire and the disk:
//
//	format 1, version (8 bytes, big endian), then peer ID, body and signature,
//	each after its length as an unsigned varint.
func (f Fact) MarshalBinary() ([]byte, error) {
	if err := f.checkSizes(); err != nil {
		return nil, err
	}
	out := binary.BigEndian.AppendUint64([]byte{factFormat}, f.Version)
	for _, field := range []string{string(f.ID), string(f.Body), string(f.Signature)} {
		out = wire.AppendBytes(out, field)
	}
	return out, nil
}

// UnmarshalBinary decodes the output of MarshalBinary. It checks sizes but not the signature. Errors wrap [ErrInvalid].
func (f *Fact) UnmarshalBinary(raw []byte) error {
	r := wire.Reader{Rest: raw}
	if format := r.Byte(); r.Err == nil && format != factFormat {
		return fmt.Errorf("%w: unsupported format %d, expected %d", ErrInvalid, format, factFormat)
	}
	fact := Fact{Version: binary.BigEndian.Uint64(r.Fixed(8))}
	id, err := peer.IDFromBytes(r.Bytes("peer ID", maxPeerIDSize))
	fact.ID = id
	fact.Body = bytes.Clone(r.Bytes("body", MaxSize))
	fact.Signature = bytes.Clone(r.Bytes("signature", maxSignatureSize))
	if err := cmp.Or(r.Finish(), err); err != nil {
		return fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if err := fact.checkSizes(); err != nil {
		return err
	}
	*f = fact
	return nil
}

// encodeFacts concatenates facts, each prefixed with its length as an unsigned varint.
func encodeFacts(facts []Fact) ([]byte, error) {
	var out []byte
	for _, fact := range facts {
		raw, err := fact.MarshalBinary()
		if err != nil {
			return nil, err
		}
		out = wire.AppendBytes(out, raw)
	}
	return out, nil
}

// decodeFacts decodes the output of encodeFacts. On error it also returns the facts before the corruption.
func decodeFacts(raw []byte) (out []Fact, err error) {
	for r := (wire.Reader{Rest: raw}); len(r.Rest) > 0; {
		var fact Fact
		if err := fact.UnmarshalBinary(r.Bytes("fact", MaxEncodedSize)); err != nil {
			return out, err
		}
		out = append(out, fact)
	}
	return out, nil
}
