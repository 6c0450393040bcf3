package witness

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/p2p/roster"
)

const claimSuffix = ".claim"

type claimKind string

const (
	kindEnrolment claimKind = "enrolment" // named after its owner
	kindVote      claimKind = "vote"
)

// claim records on whose behalf a witness stores something.
type claim struct {
	Kind  claimKind `json:"kind"`
	Owner peer.ID   `json:"owner"`
	// Account is that of the site's token at the time. Its quota includes the claim unless Owner is pinned.
	Account roster.Account `json:"account"`
	// Masters are those that an enrolment names, or for which a vote state was created.
	Masters []peer.ID `json:"masters,omitempty"`

	name   string
	usedAt time.Time // not before the witness's start
}

// quotaAccount returns the account whose quota includes the claim.
func (c claim) quotaAccount(index *roster.Index) roster.Account {
	if account, isPinned := index.Pinned(c.Owner); isPinned {
		return account
	}
	return c.Account
}

// claimStore persists claims, each in a file with a spare. Reads are safe for concurrent use, and never wait for the
// disk. The caller serialises writes.
type claimStore struct {
	dir string

	mu     sync.Mutex
	byName map[string]claim
}

// openClaimStore skips a claim whose two copies are corrupt. The site then enrols again, or replaces its vote.
func openClaimStore(dir string, repairs repair.Journal) (*claimStore, error) {
	s := &claimStore{dir: dir, byName: map[string]claim{}}
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		name, isClaim := strings.CutSuffix(strings.TrimSuffix(file.Name(), spareSuffix), claimSuffix)
		if _, isLoaded := s.byName[name]; isLoaded || !isClaim {
			continue
		}
		_ = s.file(name).Heal(repairs) // a witness starts on a full disk
		c := claim{name: name, usedAt: time.Now()}
		switch err := s.file(name).ReadJSON(&c); {
		case err == nil:
			s.byName[name] = c
		case !durable.IsCorrupt(err) && !errors.Is(err, fs.ErrNotExist):
			return nil, err
		}
	}
	return s, nil
}

func (s *claimStore) file(name string) repair.Spare { return fileWithSpare(s.dir, name+claimSuffix) }

// use returns a claim, and records that it is in use.
func (s *claimStore) use(name string) (claim, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c, exists := s.byName[name]
	if exists {
		c.usedAt = time.Now()
		s.byName[name] = c
	}
	return c, exists
}

// filter returns the claims that match, the least recently used first.
func (s *claimStore) filter(matches func(claim) bool) (all []claim) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.byName {
		if matches(c) {
			all = append(all, c)
		}
	}
	slices.SortFunc(all, func(a, b claim) int { return a.usedAt.Compare(b.usedAt) })
	return all
}

func (s *claimStore) put(c claim) error {
	if err := s.file(c.name).WriteJSON(c); err != nil {
		return fmt.Errorf("save %s claim: %w", c.Kind, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.byName[c.name] = c
	return nil
}

func (s *claimStore) delete(name string) error {
	if err := removeWithSpare(s.file(name)); err != nil {
		return fmt.Errorf("delete claim: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byName, name)
	return nil
}
