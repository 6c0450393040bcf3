package roles

import "fmt"

// Decision is a change to the state of a site. Each says, under Requires, what must still hold when it commits; one
// whose requirement fails changes nothing, which makes a second, a late or a stale proposal harmless. A ledger with
// compare-and-set gets all of them at once when the transactions that carry plans compare and rewrite one common key
// (the address counter serves): then only a plan made from the present state commits.
type Decision interface {
	// Describe returns whom it concerns, "" for the site, and what it gives. Others are called as in s.
	Describe(s State) (NodeID, string)
	// writes is what it means: the records that it writes, none if what it requires does not hold in s. The state is
	// what the records say, so that what a plan builds on is what is read from the ledger afterwards.
	writes(s State) []recordWrite
}

// Describe says a decision in a sentence, with the names that the nodes have in s.
func (s State) Describe(d Decision) string {
	id, desc := d.Describe(s)
	if id == "" {
		return desc
	}
	return fmt.Sprintf("%s: %s", s.DisplayName(id), desc)
}

// Apply returns the state after decisions, one after another; the given one is not changed. A decision about somebody
// who is not a member, or was removed, changes nothing either.
func Apply(s State, decisions ...Decision) State {
	next := s.Clone()
	for _, d := range decisions {
		next.apply(d)
	}
	return next
}

// ApplyInPlace is Apply for one decision, on s itself.
func (s *State) ApplyInPlace(d Decision) { s.apply(d) }

// apply returns the records that the decision has written.
func (s *State) apply(d Decision) []recordWrite {
	records := d.writes(*s)
	for _, w := range records {
		k, _ := kindOf(w.key)
		k.load(s, Entry{Key: w.key}, w.record)
	}
	return records
}

// recordWrite is a record that a decision writes: a pointer to it, or nil, which deletes it. A record that is deleted first
// begins anew: the fields of newer versions that it had are not its successor's.
type recordWrite struct {
	key    string
	record any
}

// Mutation is a record that a plan changes.
type Mutation struct {
	Key   string
	Value []byte // nil: the record is deleted
	Index uint64 // of the one that it replaces, 0 for none
}

// BuildMutations returns the records that decisions change, in the order in which they are first written.
func BuildMutations(v View, decisions []Decision) ([]Mutation, error) {
	s, err := ReadState(v)
	if err != nil {
		return nil, err
	}
	all := []recordWrite{{KeyCounter, &Counter{Next: max(s.NextAddress, 1)}}} // see Counter
	for _, d := range decisions {
		all = append(all, s.apply(d)...)
	}
	var keys []string
	last, reset := map[string]any{}, map[string]bool{}
	for _, w := range all {
		if _, seen := last[w.key]; !seen {
			keys = append(keys, w.key)
		}
		last[w.key] = w.record
		reset[w.key] = reset[w.key] || w.record == nil
	}
	var changes []Mutation
	for _, key := range keys {
		old, exists := v.Get(key)
		change := Mutation{Key: key, Index: old.Index}
		if record := last[key]; record != nil {
			k, _ := kindOf(key)
			if change.Value, err = k.encode(v, key, record, reset[key]); err != nil {
				return nil, fmt.Errorf("write %s: %w", key, err)
			}
		} else if !exists {
			continue
		}
		changes = append(changes, change)
	}
	return changes, nil
}
