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
	// ErrUnknown: the keeper has no such ballot. Who knows that there was one needs a new one.
	ErrUnknown = errors.New("the witness does not know this ballot")
	// ErrFull: the keeper has as many ballots as it takes.
	ErrFull = errors.New("the witness keeps as many ballots as it can")
	// ErrTaken: another process keeps the ballots in that folder.
	ErrTaken = errors.New("another process keeps the ballots there")
)

const (
	// MaxBallots bounds what a keeper has on its disk and in memory: 5,000 sites, in some megabytes.
	MaxBallots = 10_000

	// maxFile is more than any ballot takes, in bytes.
	maxFile = 1 << 10

	// trust is for how long a write that succeeded says that the disk takes the next one.
	trust = 10 * time.Minute

	suffix   = ".ballot"
	lockFile = "lock"
)

// Keeper keeps ballots, each in a file of its own. It can be used by many at once.
type Keeper struct {
	dir   string
	lock  *flock.Flock
	began time.Time
	now   func() time.Time

	mu      sync.Mutex
	ballots map[string]*kept
	wrote   time.Time // when the disk took something last
}

type kept struct {
	mu      sync.Mutex
	ballot  Ballot
	dropped bool
	holder  uint64 // of the lease, until then; not on disk
	until   time.Time
}

// OpenKeeper reads the ballots in a folder, and makes the folder. Now is [time.Now], but for tests.
//
// The keeper does not remember leases. So it gives no vote away until those that it may have given before it stopped have
// ended.
func OpenKeeper(dir string, now func() time.Time) (*Keeper, error) {
	k := &Keeper{dir: dir, now: now, lock: flock.New(filepath.Join(dir, lockFile)), ballots: map[string]*kept{}}
	if err := k.open(); err != nil {
		return nil, errors.Join(fmt.Errorf("open the ballots in %s: %w", dir, err), k.Close())
	}
	return k, nil
}

func (k *Keeper) open() error {
	if err := os.MkdirAll(k.dir, 0o700); err != nil {
		return err
	}
	// Two keepers of one ballot would give its vote away twice.
	locked, err := k.lock.TryLock()
	if err != nil {
		return err
	}
	if !locked {
		return ErrTaken
	}
	k.began = k.now()
	files, err := os.ReadDir(k.dir)
	if err != nil {
		return err
	}
	for _, file := range files {
		name, is := strings.CutSuffix(file.Name(), suffix)
		if !is {
			continue
		}
		b, err := readBallot(k.file(name))
		if err != nil {
			return err
		}
		k.ballots[name] = &kept{ballot: b}
	}
	return nil
}

// readBallot returns a void ballot for a file that is damaged. That is one site's, which hears that its ballot counts no
// more, and gets another one.
func readBallot(file string) (b Ballot, err error) {
	text, err := durable.ReadBounded(file, maxFile)
	if errors.Is(err, fs.ErrPermission) {
		return b, err // of the wrong user, all would seem to be damaged
	}
	if err != nil || json.Unmarshal(text, &b) != nil {
		return Ballot{Void: true}, nil
	}
	return b, nil
}

// Close lets another process keep the ballots. The keeper must not be asked any more.
func (k *Keeper) Close() error {
	return k.lock.Close()
}

func (k *Keeper) file(name string) string { return filepath.Join(k.dir, name+suffix) }

// Open makes a ballot, or leaves the one that is there. A name is some letters and digits.
func (k *Keeper) Open(name string) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if _, there := k.ballots[name]; there {
		return nil
	}
	if len(k.ballots) >= MaxBallots {
		return ErrFull
	}
	if err := durable.WriteJSON(k.file(name), Ballot{}); err != nil {
		return fmt.Errorf("open a ballot: %w", err)
	}
	k.ballots[name] = &kept{}
	return nil
}

// Drop forgets a ballot that no voter counts with any more.
func (k *Keeper) Drop(name string) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	b, there := k.ballots[name]
	if !there {
		return nil
	}
	b.mu.Lock() // an answer under way would make the file again
	defer b.mu.Unlock()
	if err := os.Remove(k.file(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("drop a ballot: %w", err)
	}
	b.dropped = true
	delete(k.ballots, name)
	return nil
}

// Answer puts a question to a ballot. What the answer promises is on disk first. There is no answer either while the disk
// takes nothing: the masters have to hear of that before they need the ballot.
func (k *Keeper) Answer(name string, q Question) (Answer, error) {
	k.mu.Lock()
	b, ok := k.ballots[name]
	now := k.now()
	trial := now.Sub(k.wrote) > trust
	k.mu.Unlock()
	if !ok {
		return Answer{}, ErrUnknown
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.dropped {
		return Answer{}, ErrUnknown
	}
	leased := now.Before(b.until) && b.holder != q.From || now.Sub(k.began) < Lease
	next, granted := b.ballot.Answer(q, leased)
	if next != b.ballot || trial {
		if err := k.write(name, next); err != nil {
			return Answer{}, fmt.Errorf("keep a promise: %w", err)
		}
		b.ballot = next
	}
	if granted && q.Ask == Lead {
		b.holder, b.until = q.From, now.Add(Lease)
	}
	return Answer{Granted: granted, Ballot: next}, nil
}

func (k *Keeper) write(name string, b Ballot) error {
	if err := durable.WriteJSON(k.file(name), b); err != nil {
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.wrote = k.now()
	return nil
}
