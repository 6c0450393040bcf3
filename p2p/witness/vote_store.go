package witness

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gofrs/flock"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/roles/vip"
)

var (
	// ErrNotFound means that the store has no such vote state. A caller that had created it needs a new one.
	ErrNotFound = errors.New("the witness has no vote state for this site")
	// ErrFull means that the store holds MaxEntries vote states, or that a site has used its [Quota].
	ErrFull = errors.New("the witness stores no more for this site")
	// ErrLocked means that another process is using the directory.
	ErrLocked = errors.New("the directory is in use by another process")
)

const (
	// MaxEntries bounds the vote states on disk and in memory. It exceeds the quotas of 1,000 sites.
	MaxEntries = 100_000

	// maxFileSize exceeds the size of any vote state, in bytes.
	maxFileSize = 1 << 10

	// writeCheckInterval is how long a successful write is taken as proof that the disk is writable.
	writeCheckInterval = 10 * time.Minute

	fileSuffix  = ".vote"
	spareSuffix = ".spare"
	lockFile    = "lock"
)

// VoteStore persists vote states, each in a file with a spare. It is safe for concurrent use.
type VoteStore struct {
	dir       string
	lock      *flock.Flock
	openedAt  time.Time
	now       func() time.Time
	lastWrite atomic.Pointer[time.Time] // of the last successful write, or nil

	mu      sync.Mutex // must not be acquired while holding that of an entry
	entries map[string]*storeEntry
}

type storeEntry struct {
	mu      sync.Mutex
	state   VoteState
	deleted bool
	leases  [2]lease  // indexed by Log; not persisted
	vip     vip.Voter // not persisted
}

// lease reserves the vote in one log for its leader.
type lease struct {
	holder string
	expiry time.Time
}

// OpenVoteStore loads the vote states in dir, which it creates if necessary. now is [time.Now], except in tests.
//
// Leases are not persisted, so the store grants no vote until any lease from before the restart has expired.
func OpenVoteStore(dir string, now func() time.Time, repairs repair.Journal) (*VoteStore, error) {
	s := &VoteStore{dir: dir, now: now, lock: flock.New(filepath.Join(dir, lockFile)), entries: map[string]*storeEntry{}}
	if err := s.open(repairs); err != nil {
		return nil, errors.Join(fmt.Errorf("open vote store in %s: %w", dir, err), s.Close())
	}
	return s, nil
}

func (s *VoteStore) open(repairs repair.Journal) error {
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return err
	}
	// Two processes with the same vote state could vote twice.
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
		name, ok := strings.CutSuffix(strings.TrimSuffix(file.Name(), spareSuffix), fileSuffix)
		if !ok || s.entries[name] != nil {
			continue
		}
		_ = s.file(name).Heal(repairs) // Apply reports a lost state, and a disk that cannot be written
		var state VoteState
		switch err := s.file(name).ReadJSON(&state); {
		case durable.IsCorrupt(err): // in both copies. Only one site is affected, and it creates a new vote state.
			state = VoteState{Invalid: true}
		case errors.Is(err, fs.ErrNotExist): // Create was interrupted
			continue
		case err != nil:
			return err
		}
		s.entries[name] = &storeEntry{state: state, vip: vip.NewVoter(s.openedAt)}
	}
	return nil
}

// Close releases the directory for other processes. The store must not be used afterwards.
func (s *VoteStore) Close() error { return s.lock.Close() }

func (s *VoteStore) file(name string) repair.Spare { return fileWithSpare(s.dir, name+fileSuffix) }

// fileWithSpare gives each file its own directory of copies, because every write lists that directory.
func fileWithSpare(dir, name string) repair.Spare {
	path := filepath.Join(dir, name)
	return repair.Spare{File: path, Dir: path + spareSuffix}
}

// Create creates the vote state of two masters unless it exists. name must be alphanumeric.
func (s *VoteStore) Create(name string, masters [2]string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, exists := s.entries[name]; exists {
		return nil
	}
	if len(s.entries) >= MaxEntries {
		return ErrFull
	}
	if err := s.file(name).WriteJSON(NewVoteState(masters)); err != nil {
		return fmt.Errorf("create vote state: %w", err)
	}
	s.entries[name] = &storeEntry{state: NewVoteState(masters)}
	return nil
}

// Delete removes a vote state that is no longer in use.
func (s *VoteStore) Delete(name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	entry, exists := s.entries[name]
	if !exists {
		return nil
	}
	entry.mu.Lock() // a concurrent Apply would recreate the file
	defer entry.mu.Unlock()
	if err := removeWithSpare(s.file(name)); err != nil {
		return fmt.Errorf("delete vote state: %w", err)
	}
	entry.deleted = true
	delete(s.entries, name)
	return nil
}

func removeWithSpare(file repair.Spare) error {
	return errors.Join(os.RemoveAll(file.Dir), os.RemoveAll(file.File+repair.Suffix), os.RemoveAll(file.File))
}

// Apply applies req to a vote state, and persists the result before returning it. Even an unchanged state is written
// periodically, so that the masters learn of an unwritable disk before they need the vote.
func (s *VoteStore) Apply(name string, req Request) (Response, error) {
	now, lastWrite := s.now(), s.lastWrite.Load()
	checkDue := lastWrite == nil || now.Sub(*lastWrite) > writeCheckInterval
	entry, err := s.lockEntry(name)
	if err != nil {
		return Response{}, err
	}
	defer entry.mu.Unlock()
	held := &entry.leases[min(req.Log, LogEtcd)] // any other log is granted nothing
	leasedToOther := now.Before(held.expiry) && held.holder != req.From
	leased := leasedToOther || now.Sub(s.openedAt) < LeaseDuration
	next, granted := entry.state.Apply(req, leased)
	if next != entry.state || checkDue {
		if err := s.save(name, entry, next); err != nil {
			return Response{}, err
		}
	}
	if granted && req.Op == OpLead {
		*held = lease{req.From, now.Add(LeaseDuration)}
	}
	return Response{Granted: granted, VoteState: next}, nil
}

// LeaseVIP makes a vote state the third voter for its site's virtual IP, which it grants only to an in-sync master. It
// writes only when the voters have changed.
func (s *VoteStore) LeaseVIP(name, from string, m vip.Message) (vip.Message, error) {
	entry, err := s.lockEntry(name)
	if err != nil {
		return vip.Message{}, err
	}
	defer entry.mu.Unlock()
	if next := entry.state; m.Version > next.VIPVersion {
		next.VIPVersion = m.Version
		if err := s.save(name, entry, next); err != nil {
			return vip.Message{}, err
		}
	}
	if m.Kind != vip.Release && !entry.state.IsInSync(from) {
		return vip.Message{Kind: vip.Reply, Round: m.Round}, nil
	}
	return entry.vip.Handle(s.now(), entry.state.VIPVersion, m), nil
}

// lockEntry returns an entry, which the caller must unlock, or [ErrNotFound].
func (s *VoteStore) lockEntry(name string) (*storeEntry, error) {
	s.mu.Lock()
	entry, exists := s.entries[name]
	s.mu.Unlock()
	if !exists {
		return nil, ErrNotFound
	}
	entry.mu.Lock()
	if entry.deleted {
		entry.mu.Unlock()
		return nil, ErrNotFound
	}
	return entry, nil
}

func (s *VoteStore) save(name string, entry *storeEntry, next VoteState) error {
	if err := s.file(name).WriteJSON(next); err != nil {
		return fmt.Errorf("save vote state: %w", err)
	}
	entry.state = next
	s.lastWrite.Store(new(s.now()))
	return nil
}
