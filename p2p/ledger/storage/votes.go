package storage

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"

	"github.com/hashicorp/raft"

	"github.com/muster-edge/muster/internal/durable"
)

// votesKey is the only key in raft-wal's key/value store. With a key per value, a damaged key would read as a vote
// that was never cast.
const votesKey = "votes"

// votes holds Raft's term and vote. It is immutable.
type votes struct {
	Server  raft.ServerID     `json:"server"`
	Changes uint64            `json:"changes"`
	Values  map[string][]byte `json:"values"`
}

func (v *votes) number(key string) uint64 {
	n, _ := binary.Uvarint(v.Values[key]) // 0 if it is missing
	return n
}

func (s *Store) loadVotes(self raft.ServerID) error {
	var v votes
	text, err := s.log.Get([]byte(votesKey))
	if err == nil {
		text, err = durable.CutChecksum(text)
	}
	if err == nil {
		err = json.Unmarshal(text, &v)
	}
	if err != nil {
		return fmt.Errorf("the term and vote: %w", err)
	}
	if v.Server != self {
		return errors.New("the term and vote belong to an earlier log")
	}
	s.votes.Store(&v)
	return nil
}

// Set implements raft.StableStore.
func (s *Store) Set(key, value []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	old := s.votes.Load()
	next := &votes{Server: old.Server, Changes: old.Changes + 1, Values: map[string][]byte{}}
	maps.Copy(next.Values, old.Values)
	next.Values[string(key)] = value
	text, err := json.Marshal(next)
	if err != nil {
		return err
	}
	if err := s.log.Set([]byte(votesKey), durable.AppendChecksum(text)); err != nil {
		return err
	}
	extent := s.watermark.Get()
	extent.Votes = next.Changes
	extent.Term = next.number(TermKey)
	if err := s.watermark.Set(extent); err != nil {
		return err
	}
	s.votes.Store(next)
	return nil
}

// Get implements raft.StableStore. It returns nil for a missing key.
func (s *Store) Get(key []byte) ([]byte, error) { return s.votes.Load().Values[string(key)], nil }

// SetUint64 implements raft.StableStore.
func (s *Store) SetUint64(key []byte, value uint64) error {
	return s.Set(key, binary.AppendUvarint(nil, value))
}

// GetUint64 implements raft.StableStore. It returns 0 for a missing key.
func (s *Store) GetUint64(key []byte) (uint64, error) { return s.votes.Load().number(string(key)), nil }
