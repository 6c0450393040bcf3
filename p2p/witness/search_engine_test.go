package witness_test

import (
	"fmt"
	"hash/maphash"
	"slices"
	"strings"

	"github.com/muster-edge/muster/p2p/witness"
)

// model generates the steps of a scenario. Each step gets its own copy of a state, and passes the result to emit.
type model struct {
	scenario
	broken rule

	// visit receives each successor of a state.
	visit func(state, story)
	// isNarrating is set while a counterexample is replayed. The search itself has no time for text.
	isNarrating bool

	entries    pool[entry]
	proxies    pool[proxyState]
	voteStates pool[witness.VoteState]
	messages   pool[message]
	// These cache the results of pure functions.
	plans     map[planInput][]voters
	compacted map[compaction]*entry
	guarded   map[witness.Op]bool
}

// story describes one step for the reader of a counterexample.
type story string

func (m *model) tell(before story, format string, args ...any) story {
	if !m.isNarrating {
		return ""
	}
	return before + story(fmt.Sprintf(format, args...))
}

// successors calls visit for every step that is possible in s, always in the same order.
func (m *model) successors(s *state, visit func(state, story)) {
	m.visit = visit
	for _, id := range allMachines {
		for _, log := range m.logs() {
			m.raftSteps(s, replicaID{id, log})
			m.proxySteps(s, replicaID{id, log})
		}
		m.membershipSteps(s, id)
		m.addressSteps(s, id)
		m.machineFaults(s, id)
	}
	m.witnessSteps(s)
}

func (m *model) emit(s state, told story) {
	m.normalizeRevisions(&s)
	for _, log := range m.logs() {
		m.compact(&s, log)
	}
	m.visit(s, told)
}

// outcome is the result of a search.
type outcome struct {
	states, depth int
	reachedGoal   bool
	// violated is the first invariant that failed, and counterexample a shortest history that leads there.
	violated       invariant
	counterexample []story
}

func (o outcome) String() string {
	if o.violated == "" {
		return fmt.Sprintf("%d states, at most %d steps from the first", o.states, o.depth)
	}
	var text strings.Builder
	fmt.Fprintf(&text, "after %d states, %d steps violate %q:", o.states, len(o.counterexample), o.violated)
	for i, told := range o.counterexample {
		fmt.Fprintf(&text, "\n%3d. %s", i+1, told)
	}
	return text.String()
}

// origin records how the search first reached a state: as the n-th successor of an earlier one.
type origin struct{ parent, n int32 }

// search visits every reachable state of a scenario, breadth first, until one violates an invariant.
func search(sc scenario, broken rule) outcome {
	m := &model{
		scenario: sc, broken: broken,
		plans: map[planInput][]voters{}, compacted: map[compaction]*entry{}, guarded: map[witness.Op]bool{},
		entries: pool[entry]{}, proxies: pool[proxyState]{}, voteStates: pool[witness.VoteState]{}, messages: pool[message]{},
	}
	var result outcome
	seen := visited{maphash.MakeSeed(), map[uint64]budget{}}
	origins := []origin{{}}
	for level := []*state{m.initialState()}; len(level) > 0; result.depth++ {
		var nextLevel []*state
		first := len(origins) - len(level)
		for i, s := range level {
			level[i] = nil
			from := origin{parent: int32(first + i)}
			m.successors(s, func(next state, _ story) {
				from.n++
				if result.violated != "" || !seen.add(next) {
					return
				}
				origins = append(origins, from)
				kept := new(next)
				nextLevel = append(nextLevel, kept)
				result.violated = kept.check()
				result.reachedGoal = result.reachedGoal || m.isGoal(kept)
			})
			if result.violated != "" {
				result.states, result.counterexample = len(seen.budgets), m.replay(origins)
				return result
			}
		}
		level = nextLevel
	}
	result.states = len(seen.budgets)
	return result
}

// visited is a set of states. It remembers only a 64-bit hash of each, and the budget that was left. Among ten million
// states, two have the same hash with a probability of about one in 100,000.
type visited struct {
	seed    maphash.Seed
	budgets map[uint64]budget
}

// add reports whether s is new. It is not if it was visited with at least as much of every part of the budget.
func (v visited) add(s state) bool {
	left := s.left
	s.left = budget{}
	for key := maphash.Comparable(v.seed, s); ; key++ { // further budgets of a state have the following keys
		switch before, isKnown := v.budgets[key]; {
		case isKnown && before.covers(left):
			return false
		case !isKnown || left.covers(before):
			v.budgets[key] = left
			return true
		}
	}
}

// replay returns the steps from the initial state to the last one that was found.
func (m *model) replay(origins []origin) (history []story) {
	var path []int32
	for i := int32(len(origins) - 1); i > 0; i = origins[i].parent {
		path = append(path, origins[i].n)
	}
	m.isNarrating = true
	s := m.initialState()
	for _, n := range slices.Backward(path) {
		m.successors(s, func(next state, told story) {
			if n--; n == 0 {
				s = &next
				history = append(history, told)
			}
		})
	}
	return history
}

// pool keeps one copy of each value, so that a state is small, and equal values have equal pointers.
type pool[T comparable] map[T]*T

func (p pool[T]) intern(value T) *T {
	kept, ok := p[value]
	if !ok {
		kept = new(value)
		p[value] = kept
	}
	return kept
}
