// Package generations distinguishes the incarnations of a site's ledger: the original, and one for each disaster
// recovery. A superseded generation never votes or commits again.
package generations

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"strconv"
)

// Site identifies a ledger by site ID and generation.
type Site struct {
	ID         string `json:"id"`
	Generation uint64 `json:"generation"`
}

func (s Site) String() string {
	return fmt.Sprintf("site %q generation %s", s.ID, Format(s.Generation))
}

// MaxSiteIDSize is an upper bound on the length of a site ID.
const MaxSiteIDSize = 64

// HasValidID reports whether the site's ID has 1 to MaxSiteIDSize bytes.
func (s Site) HasValidID() bool { return s.ID != "" && len(s.ID) <= MaxSiteIDSize }

// The upper half of a generation is its number: how often the ledger was recovered. The lower half is random, so that
// recovering both sides of a partition yields distinct generations, which never replicate from or vote for each other.
// The original generation is 0.
const nonceBits = 32

// Number returns how often the ledger was recovered.
func Number(generation uint64) uint64 { return generation >> nonceBits }

// maxGenerationGap exceeds the number of recoveries that a node could plausibly miss. A larger gap is treated as
// forged, because the maximum number would block further recoveries.
const maxGenerationGap = 1024

// Supersedes reports whether generation a replaces generation b. Of two generations with the same number, neither
// supersedes the other; a user has to resolve that.
func Supersedes(a, b uint64) bool {
	gap := Number(a) - Number(b)
	return Number(a) > Number(b) && gap <= maxGenerationGap
}

// Next returns a new generation that supersedes highest.
func Next(highest uint64) uint64 {
	var nonce [nonceBits / 8]byte
	_, _ = rand.Read(nonce[:]) // never fails (crypto/rand since Go 1.24)
	return (Number(highest)+1)<<nonceBits | uint64(binary.BigEndian.Uint32(nonce[:]))
}

// Format formats a generation with its nonce, so that generations with the same number differ.
func Format(generation uint64) string {
	if generation>>nonceBits == 0 {
		return strconv.FormatUint(generation, 10)
	}
	return fmt.Sprintf("%d-%08x", Number(generation), uint32(generation))
}
