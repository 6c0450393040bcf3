// Package repair is the one way in which a node replaces damaged state by itself. Every repair is recorded, so that
// the agent can report it. It is limited, so that a failing disk ends in an error and not in a loop. And it keeps what
// was damaged.
package repair

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/internal/durable"
)

const (
	// Limit is the number of times that one subject is repaired within a Period.
	Limit = 3
	// Period is also how long a repair stays in the journal.
	Period = 24 * time.Hour
	// Suffix is added to the name of a damaged file or directory. Only the latest one is kept.
	Suffix = ".damaged"

	journalFile    = "repairs.json"
	maxJournalSize = 1 << 20 // bytes
)

// ErrLimit means that a subject keeps getting damaged, and is not repaired again.
var ErrLimit = fmt.Errorf("it was already repaired %d times in a day, so the disk may be failing", Limit)

// Record describes one repair.
type Record struct {
	Time time.Time `json:"time"`
	// Subject is a constant noun phrase, such as "the Raft log".
	Subject string `json:"subject"`
	Cause   string `json:"cause"`
}

// Journal records a node's repairs. It is safe for concurrent use within one process. The zero value keeps damaged
// files, but neither records nor limits repairs.
type Journal struct {
	// Dir is the agent's state directory.
	Dir string
}

// journalMu serialises updates of the journal file.
var journalMu sync.Mutex

// Begin records a repair of subject and moves the damaged files or directories aside, in order. Missing ones are
// skipped. The caller then rebuilds them, and must also do so if it finds them missing after a power cut. Viewers see
// cause, so it must not quote a secret.
//
// If the error wraps [ErrLimit], nothing has changed. It then wraps cause too.
func (j Journal) Begin(subject string, cause error, damaged ...string) error {
	if err := j.record(subject, cause); err != nil {
		return fmt.Errorf("%w; cannot repair %s: %w", cause, subject, err)
	}
	for _, path := range damaged {
		if err := moveAside(path); err != nil {
			return fmt.Errorf("repair %s: %w", subject, err)
		}
	}
	return nil
}

func (j Journal) record(subject string, cause error) error {
	if j.Dir == "" {
		return nil
	}
	journalMu.Lock()
	defer journalMu.Unlock()
	records := j.Recent()
	earlier := 0
	for _, r := range records {
		if r.Subject == subject {
			earlier++
		}
	}
	if earlier >= Limit {
		return ErrLimit
	}
	if err := os.MkdirAll(j.Dir, 0o700); err != nil {
		return err
	}
	return durable.WriteJSON(j.Path(), append(records, Record{Time: time.Now(), Subject: subject, Cause: cause.Error()}))
}

// Path returns the journal's file. Removing it lifts the limit.
func (j Journal) Path() string { return filepath.Join(j.Dir, journalFile) }

// Recent returns the repairs of the last [Period], oldest first. A damaged journal has none: it must not prevent
// repairs.
func (j Journal) Recent() []Record {
	if j.Dir == "" {
		return nil
	}
	var records []Record
	text, err := durable.ReadFileLimit(j.Path(), maxJournalSize)
	if err != nil || json.Unmarshal(text, &records) != nil {
		return nil
	}
	// A record from the far future, written with a wrong clock, would otherwise never expire.
	return slices.DeleteFunc(records, func(r Record) bool { return time.Since(r.Time).Abs() >= Period })
}

func moveAside(path string) error {
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err := os.RemoveAll(path + Suffix); err != nil {
		return err
	}
	return durable.Rename(path, path+Suffix)
}
