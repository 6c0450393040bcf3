package soak

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/e2e/soak/judge"
)

// turn is one entry of the schedule.
type turn struct {
	kind faultKind
	// filter is text that the target's name must contain.
	filter string
	// seed determines the target.
	seed uint64
	// patience is how long the fault is held if sales go on and Muster reports nothing.
	patience time.Duration
}

// choose returns the fault with the lowest hash of its target and the turn's seed. Unlike an index, that replays a
// choice even if other processes, ports or objects exist, as with another build of Muster.
func (t turn) choose(faults []fault) (fault, bool) {
	faults = slices.DeleteFunc(slices.Clone(faults), func(f fault) bool { return !strings.Contains(f.target, t.filter) })
	if len(faults) == 0 {
		return fault{}, false
	}
	rank := func(f fault) []byte {
		sum := sha256.Sum256(fmt.Append(nil, t.seed, f.target))
		return sum[:]
	}
	return slices.MinFunc(faults, func(a, b fault) int { return bytes.Compare(rank(a), rank(b)) }), true
}

// schedule deals turns from a deck, so that a short run covers as many kinds of fault as it can.
type schedule struct {
	rand     *rand.Rand
	deck     []turn
	isRandom bool
	dealt    int
}

// newSchedule returns a random schedule for the site of a run. If o.named is a list of KIND or KIND=TARGET, separated by
// commas, the schedule repeats that list instead.
func newSchedule(o options) (*schedule, error) {
	s := &schedule{rand: rand.New(rand.NewPCG(o.seed, uint64(o.size))), isRandom: o.named == ""}
	kinds := slices.DeleteFunc(slices.Clone(faultKinds), func(k faultKind) bool {
		return o.size < k.minSize || (o.usesKubectl && k.needsBundle)
	})
	var names []string
	for _, kind := range kinds {
		names = append(names, kind.name)
	}
	if s.isRandom {
		for _, kind := range kinds {
			s.deck = append(s.deck, slices.Repeat([]turn{{kind: kind}}, kind.weight)...)
		}
		return s, nil
	}
	for entry := range strings.SplitSeq(o.named, ",") {
		kind, filter, _ := strings.Cut(entry, "=")
		i := slices.Index(names, kind)
		if i < 0 {
			return nil, fmt.Errorf("this site has no fault %q; choose from %s", kind, strings.Join(names, ", "))
		}
		s.deck = append(s.deck, turn{kind: kinds[i], filter: filter})
	}
	return s, nil
}

func (s *schedule) next() turn {
	position := s.dealt % len(s.deck)
	if s.isRandom && position == 0 {
		s.rand.Shuffle(len(s.deck), func(i, j int) { s.deck[i], s.deck[j] = s.deck[j], s.deck[i] })
	}
	s.dealt++
	t := s.deck[position]
	t.seed = s.rand.Uint64()
	t.patience = time.Duration(10+s.rand.IntN(16)) * time.Second
	return t
}

// canLift reports whether the report's last fault has shown what it can: Muster has reported it, it has caused a
// violation of the first rule, or sales go on.
func canLift(r judge.Report, held, patience time.Duration) bool {
	f := r.Faults[len(r.Faults)-1]
	wasMissed := slices.ContainsFunc(r.Violations, func(v judge.Violation) bool {
		return v.Rule == judge.SilentOutage && v.At.After(f.Injected)
	})
	if f.Alert != nil || wasMissed {
		return true
	}
	if len(r.Outages) > 0 && !r.Outages[len(r.Outages)-1].IsOver {
		patience = judge.RecoveryDeadline // reached only if the site neither is healthy nor alerts
	}
	return held >= patience
}
