package rollout

import (
	"encoding/json"
	"unicode/utf8"

	"github.com/muster-edge/muster/api/condition"
)

// The State is one ledger record of at most 64 KiB, and workers influence most of its parts. Every part therefore has
// its own limit, and the limits add up to less than the record holds (TestState_FitsOneRecordWhateverWorkersReport).
// Sizes are in bytes of JSON.
const (
	// MaxDigestLength, MaxVersionLength, MaxModelLength and MaxReasonLength limit the strings of a [Machine]. The caller applies them with
	// [Truncate].
	MaxDigestLength  = 80
	MaxVersionLength = 64
	MaxModelLength   = 128
	MaxReasonLength  = 512

	// MaxKeptApplications limits [State.KeptApplications].
	MaxKeptApplications = 4 + maxRetained
	// MaxWorkloads limits [Trial.Baseline].
	MaxWorkloads = 400
	// MaxBaseline limits [Baseline.Broken].
	MaxBaseline = 32

	maxTrialNodes = 200
	maxRetained   = 3
	maxLeases     = 100 // of workers
	maxHistory    = 10
	maxFailures   = 8
	maxQuarantine = 24

	// maxWorkerHoldsSize limits the holds after a worker has added its own. The rest, up to maxHoldsSize, is reserved for the
	// coordinator.
	maxWorkerHoldsSize = 5 << 10
	maxHoldsSize       = 8 << 10
)

// Truncate returns the longest prefix of text that takes at most limit bytes inside a JSON string. encoding/json writes
// six bytes for some characters, such as "<", and for each byte of invalid UTF-8.
func Truncate(text string, limit int) string {
	for i, r := range text {
		switch {
		case r == '"', r == '\\':
			limit -= len(`\"`)
		case r < ' ', r == '<', r == '>', r == '&', r == '\u2028', r == '\u2029', r == utf8.RuneError:
			limit -= len(`\u003c`)
		default:
			limit -= utf8.RuneLen(r)
		}
		if limit < 0 {
			return text[:i]
		}
	}
	return text
}

// canAddEntry reports whether a report of m may be added to a list of that length and limit. The second half of the list is
// reserved for masters.
func (m *Machine) canAddEntry(length, limit int) bool {
	return m.Master || length < limit/2
}

// bounded returns c with its arguments shortened until it takes at most limit bytes of JSON. It returns no condition
// if the code and the names of the arguments are too long, which only a hostile node causes.
func bounded(c condition.Condition, limit int) condition.Condition {
	for values := limit; values > 0; values = values * 3 / 4 {
		if short := c.Bounded(values); jsonSize(short) <= limit {
			return short
		}
	}
	return condition.Condition{}
}

// holdsSize returns the size of all holds in bytes of JSON.
func (s State) holdsSize() int { return jsonSize(s.Holds) }

func jsonSize(value any) int {
	text, _ := json.Marshal(value) // fails only for a time that could not have been decoded
	return len(text)
}
