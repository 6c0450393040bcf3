// Package generations tells a site's ledgers apart: the founded one, and each that an operator recovered from a copy of
// one before. A lower generation never votes or decides again.
package generations

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"strconv"
)

// Site names a ledger: the site that it belongs to, and how often it has been
// recovered. A lower generation never votes or decides again (history S7).
type Site struct {
	ID         string `json:"id"`
	Generation uint64 `json:"generation"`
}

func (s Site) String() string {
	return fmt.Sprintf("site %q generation %s", s.ID, Format(s.Generation))
}

// MaxSiteIDSize is more than any site ID has.
const MaxSiteIDSize = 64

// HasValidID reports whether the site's ID has 1 to MaxSiteIDSize bytes.
func (s Site) HasValidID() bool { return s.ID != "" && len(s.ID) <= MaxSiteIDSize }

// A generation says how often a site's ledger was recovered by an operator. Its
// number is in the upper half; the lower half is random, so that two operators
// who recover two halves of a cut site make two generations that can be told
// apart: neither follows, votes for or feeds the other. 0 is the founded site.
const nonceBits = 32

// Number returns how often the ledger was recovered, for people.
func Number(generation uint64) uint64 { return generation >> nonceBits }

// maxGenerationGap is more recoveries than a site ever had while a node was away. Whoever
// claims more lies: the highest number of all would leave nothing to mint.
const maxGenerationGap = 1024

// Supersedes says whether generation a ends generation b. Two that were minted
// from the same one end neither each other nor themselves: an operator has to.
func Supersedes(a, b uint64) bool {
	gap := Number(a) - Number(b)
	return Number(a) > Number(b) && gap <= maxGenerationGap
}

// Next mints a generation above the highest that was seen.
func Next(highest uint64) uint64 {
	var nonce [nonceBits / 8]byte
	_, _ = rand.Read(nonce[:]) // never fails (crypto/rand since Go 1.24)
	return (Number(highest)+1)<<nonceBits | uint64(binary.BigEndian.Uint32(nonce[:]))
}

// Format writes a generation so that two of one number differ.
func Format(generation uint64) string {
	if generation>>nonceBits == 0 {
		return strconv.FormatUint(generation, 10)
	}
	return fmt.Sprintf("%d-%08x", Number(generation), uint32(generation))
}
