package witness

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/gofrs/flock"

	"github.com/muster-edge/muster/internal/durable"
)

var (
	// ErrNotFound: the keeper has no such ballot. Who knows that there was one needs a new one.
	ErrNotFound = errors.New("the witness does not know this ballot")
	// ErrFull: the keeper has as many ballots as it takes.
	ErrFull = errors.New("the witness keeps as many ballots as it can")
	// ErrLocked: another process keeps the ballots in that folder.
	ErrLocked = errors.New("another process keeps the ballots there")
)

const (
	// MaxEntries bounds what a keeper has on its disk and in memory: 5,000 sites, in some megabytes.
	MaxEntries = 10_000

	// maxFileSize is more than any ballot takes, in bytes.
	maxFileSize = 1 << 10

	// writeCheckInterval is for how long a write that succeeded says that the disk takes the next one.
	writeCheckInterval = 10 * time.Minute

	fileSuffix = ".vote"
	lockFile   = "lock"
)

// VoteStore keeps ballots, each in a file of its own. It can be used by many at once.
type VoteStore struct {
	dir      string
	lock     *flock.Flock
	openedAt time.Time
	now      func() time.Time

	mu        sync.Mutex
	entries   map[string]*storeEntry
	lastWrite time.Time // when the disk took something last
}

type storeEntry struct {
	mu          sync.Mutex
	state       VoteState
	deleted     bool
	leaseHolder uint64 // of the lease, until then; not on disk
	leaseExpiry time.Time
}

// OpenVoteStore reads the ballots in a folder, and makes the folder. Now is [time.Now], but for tests.
//
// The keeper does not remember leases. So it gives no vote away until those that it may have given before it stopped have
// ended.
func OpenVoteStore(dir string, now func() time.Time) (*VoteStore, error) {
	s := &VoteStore{dir: dir, now: now, lock: flock.New(filepath.Join(dir, lockFile)), entries: map[string]*storeEntry{}}
	if err := s.open(); err != nil {
		return nil, errors.Join(fmt.Errorf("open the ballots in %s: %w", dir, err), s.Close())
	}
	return s, nil
}

func (s *VoteStore) open() error {
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return err
	}
	// Two keepers of one ballot would give its vote away twice.
	locked, err := s.lock.TryLock()
	if err != nil {
		return err
	}
	if !locked {
		return ErrLocked
	}
	s.openedAt = s.now()
	files, err := os.ReadDir(s.dir)
	if err != nil {
		return err
	}
	for _, file := range files {
		name, ok := strings.CutSuffix(file.Name(), fileSuffix)
		if !ok {
			continue
		}
		entry, err := readVoteState(s.path(name))
		if err != nil {
			return err
		}
		s.entries[name] = &storeEntry{state: entry}
	}
	return nil
}

// readVoteState returns a void ballot for a file that is damaged. That is one site's, which hears that its ballot counts no
// more, and gets another one.
func readVoteState(file string) (entry VoteState, err error) {
	text, err := durable.ReadFileLimit(file, maxFileSize)
	if errors.Is(err, fs.ErrPermission) {
		return entry, err // of the wrong user, all would seem to be damaged
	}
	if err != nil || json.Unmarshal(text, &entry) != nil {
		return VoteState{Invalid: true}, nil
	}
	return entry, nil
}

// Close lets another process keep the ballots. The keeper must not be asked any more.
func (s *VoteStore) Close() error { return s.lock.Close() }

func (s *VoteStore) path(name string) string { return filepath.Join(s.dir, name+fileSuffix) }

// Create makes a ballot, or leaves the one that is there. A name is some letters and digits.
func (s *VoteStore) Create(name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, exists := s.entries[name]; exists {
		return nil
	}
	if len(s.entries) >= MaxEntries {
		return ErrFull
	}
	if err := durable.WriteJSON(s.path(name), VoteState{}); err != nil {
		return fmt.Errorf("open a ballot: %w", err)
	}
	s.entries[name] = &storeEntry{}
	return nil
}

// Delete forgets a ballot that no voter counts with any more.
func (s *VoteStore) Delete(name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	entry, exists := s.entries[name]
	if !exists {
		return nil
	}
	entry.mu.Lock() // an answer under way would make the file again
	defer entry.mu.Unlock()
	if err := os.Remove(s.path(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("drop a ballot: %w", err)
	}
	entry.deleted = true
	delete(s.entries, name)
	return nil
}

// Apply puts a question to a ballot. What the answer promises is on disk first. There is no answer either while the disk
// takes nothing: the masters have to hear of that before they need the ballot.
func (s *VoteStore) Apply(name string, req Request) (Response, error) {
	s.mu.Lock()
	entry, ok := s.entries[name]
	now := s.now()
	checkDue := now.Sub(s.lastWrite) > writeCheckInterval
	s.mu.Unlock()
	if !ok {
		return Response{}, ErrNotFound
	}
	entry.mu.Lock()
	defer entry.mu.Unlock()
	if entry.deleted {
		return Response{}, ErrNotFound
	}
	leasedToOther := now.Before(entry.leaseExpiry) && entry.leaseHolder != req.From
	leased := leasedToOther || now.Sub(s.openedAt) < LeaseDuration
	next, granted := entry.state.Apply(req, leased)
	if next != entry.state || checkDue {
		if err := s.write(name, next); err != nil {
			return Response{}, fmt.Errorf("keep a promise: %w", err)
		}
		entry.state = next
	}
	if granted && req.Op == OpLead {
		entry.leaseHolder, entry.leaseExpiry = req.From, now.Add(LeaseDuration)
	}
	return Response{Granted: granted, VoteState: next}, nil
}

func (s *VoteStore) write(name string, entry VoteState) error {
	if err := durable.WriteJSON(s.path(name), entry); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastWrite = s.now()
	return nil
}
