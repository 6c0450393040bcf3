package witness_test

import "math/bits"

// Revisions and log indices are only ever compared, so the search renumbers them after each step. States that differ
// only in their past then become equal.

// currentRevision is the revision of every vote state between two steps. All older revisions are 0.
const currentRevision = 1

func (m *model) normalizeRevisions(s *state) {
	for i, stored := range s.voteStates {
		if stored == nil || stored.Revision == currentRevision {
			continue
		}
		tiebreaker := w1 + voterID(i)
		normalize := func(revision *uint64) {
			if *revision == stored.Revision {
				*revision = currentRevision
			} else {
				*revision = 0
			}
		}
		next := *stored
		normalize(&next.Revision)
		s.voteStates[i] = m.voteStates.intern(next)
		m.updateDelayed(s, func(msg *message) {
			if msg.to == tiebreaker {
				normalize(&msg.request.Revision)
				normalize(&msg.response.Revision)
			}
		})
	}
}

// indices is a set of log indices. It always includes 0, which means none.
type indices uint64

func (set *indices) add(index uint64) { *set |= 1 << index }

// rank returns the new number of an index in the set.
func (set indices) rank(index uint64) uint64 {
	return uint64(bits.OnesCount64(uint64(set) & (1<<index - 1)))
}

// compact drops the acknowledged entries of a log to which nothing refers.
func (m *model) compact(s *state, log logID) {
	all := ^indices(0)
	kept := all<<s.acknowledged[log].index | 1
	for _, id := range allMachines {
		r := &s.replicas[id][log]
		kept.add(uint64(r.last.index))
		kept.add(uint64(r.committed.index))
		kept.add(uint64(r.tiebreakerAck))
		if r.proxy != nil {
			for _, index := range r.proxy.indices() {
				kept.add(*index)
			}
		}
	}
	if kept == all {
		return
	}
	s.acknowledged[log] = m.compactEntry(s.acknowledged[log], kept)
	for _, id := range allMachines {
		r := &s.replicas[id][log]
		r.last = m.compactEntry(r.last, kept)
		r.committed = m.compactEntry(r.committed, kept)
		r.tiebreakerAck = uint8(kept.rank(uint64(r.tiebreakerAck)))
		if r.proxy != nil {
			proxy := *r.proxy
			for _, index := range proxy.indices() {
				*index = kept.rank(*index)
			}
			r.proxy = m.proxies.intern(proxy)
		}
	}
}

func (p *proxyState) indices() [4]*uint64 {
	return [...]*uint64{&p.LastIndex, &p.Committed, &p.PendingIndex, &p.RejoinIndex}
}

type compaction struct {
	last *entry
	kept indices
}

func (m *model) compactEntry(e *entry, kept indices) *entry {
	if e == nil {
		return nil
	}
	if kept&(1<<e.index) == 0 {
		return m.compactEntry(e.previous, kept)
	}
	result, isKnown := m.compacted[compaction{e, kept}]
	if !isKnown {
		next := *e
		next.previous = m.compactEntry(e.previous, kept)
		next.index = uint8(kept.rank(uint64(e.index)))
		result = m.entries.intern(next)
		m.compacted[compaction{e, kept}] = result
	}
	return result
}
