package access

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"log/slog"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/durable"
)

const (
	// keptDays is how many files there are, one for each day on which somebody asked.
	keptDays = 30
	// maxDay bounds such a file, in bytes.
	maxDay = 4 << 20
	// maxOne bounds the changes of one operator in it, about 1,200 lines: nobody hides one behind thousands, or leaves no
	// room for those of others.
	maxOne = 256 << 10
	// maxLooks bounds looks and refusals in it: whoever may change nothing keeps no change out of the log.
	maxLooks = 128 << 10
	// lookAgain is how long the same look, or the same refusal, is not written a second time: a page asks every two
	// seconds, and the disk may be a card.
	lookAgain = time.Hour
	// maxSaid bounds what is remembered for that.
	maxSaid = 1000
	// maxShown is how much is read back, in bytes. It is more than one operator can have written in all days: else a
	// thief would add lines until nobody is shown the first ones.
	maxShown = keptDays*(maxOne+maxLooks) + 1<<20
	// maxText bounds what a caller can have written of itself, in bytes, and maxLine a line with it.
	maxText = 256
	maxLine = 4 * maxText
)

// Log is who asked this machine for what: lines of JSON, in a file a day.
type Log struct {
	dir string
	log *slog.Logger

	mu     sync.Mutex
	day    string
	size   int64            // of the day's file, in bytes,
	took   map[string]int64 // what of it each key has taken,
	looked int64            // and what looks and refusals have, since the agent started
	torn   bool             // its last line has no end
	said   map[api.AuditEntry]time.Time
}

// NewLog keeps the log in a folder, which the first line makes.
func NewLog(dir string, log *slog.Logger) *Log { return &Log{dir: dir, log: log} }

// Root notes what root changes on the machine's own socket. Root may read without being seen: it could read the disk.
func (l *Log) Root(routes http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		caller, answer := &api.Caller{Me: api.Root}, &answer{ResponseWriter: w}
		routes.ServeHTTP(answer, r.WithContext(api.WithCaller(r.Context(), caller)))
		reads := r.Method == http.MethodGet || r.Method == http.MethodHead || caller.Plans
		if !reads && l.hasRoom("") { // a script of root's may run wild
			l.note(r, caller, "", answer.outcome())
		}
	})
}

// hasRoom tells whether a deed by this key would be written down. One that would not must not be done.
func (l *Log) hasRoom(key string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.today(time.Now().UTC()); err != nil {
		return true // a broken disk must not keep people from mending the site
	}
	return min(maxOne-l.took[key], maxDay-l.size) >= maxLine
}

func (l *Log) note(r *http.Request, who *api.Caller, peer, outcome string) {
	name, route := api.RouteOf(r)
	e := api.AuditEntry{
		Operator: who.Name, Role: who.Role, Peer: peer, Route: name, Target: who.Target, Outcome: outcome,
	}
	if e.Route == "" {
		e.Route = bounded(r.Method + " " + r.URL.Path)
	}
	if e.Target == "" && strings.HasSuffix(name, "}") {
		e.Target = path.Base(r.URL.Path)
	}
	e.Target = bounded(e.Target)
	look := route.Look || who.Plans || outcome == refused || outcome == misused
	if err := l.write(e, look); err != nil { // a full disk costs the line, and not the answer
		l.log.Warn("the audit log misses a line", "peer", e.Peer,
			"request", strings.Join([]string{e.Operator, e.Route, e.Target, e.Outcome}, " "), "error", err)
	}
}

func bounded(text string) string { return text[:min(len(text), maxText)] }

// write appends a line. A look may be left out.
func (l *Log) write(e api.AuditEntry, look bool) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now().UTC()
	if err := l.today(now); err != nil {
		return err
	}
	room := 2*maxDay - l.size // a change was made because there was room: several at once may need more
	if look {
		room = min(maxLooks-l.looked, maxDay-l.size)
		if at, before := l.said[e]; before && now.Sub(at) < lookAgain {
			return nil
		}
		if len(l.said) >= maxSaid {
			clear(l.said)
		}
		l.said[e] = now
	}
	e.Time = now
	line, err := json.Marshal(e)
	if err != nil {
		return err
	}
	if line = append(line, '\n'); l.torn {
		line = append([]byte{'\n'}, line...)
	}
	if int64(len(line)) > room {
		return nil
	}
	f, err := os.OpenFile(filepath.Join(l.dir, l.day+suffix), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	n, err := f.Write(line)
	l.size += int64(n)
	l.torn = err != nil
	if look {
		l.looked += int64(n)
	} else {
		l.took[e.Peer] += int64(n)
	}
	return errors.Join(err, f.Close())
}

const suffix = ".jsonl"

// today begins a file at the first line of a day, and goes on with it after a start.
func (l *Log) today(now time.Time) error {
	day := now.Format(time.DateOnly)
	if day == l.day {
		return nil
	}
	if err := os.MkdirAll(l.dir, 0o700); err != nil {
		return err
	}
	text, err := durable.ReadFileLimit(filepath.Join(l.dir, day+suffix), 2*maxDay)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	l.size, l.took, l.looked = int64(len(text)), map[string]int64{}, 0
	l.torn = len(text) > 0 && text[len(text)-1] != '\n'
	for e, length := range entries(text) {
		l.took[e.Peer] += int64(length)
	}
	files, err := l.files()
	if err != nil {
		return err
	}
	files = slices.DeleteFunc(files, func(file string) bool { return filepath.Base(file) == day+suffix })
	for _, old := range files[:max(0, len(files)+1-keptDays)] {
		err = errors.Join(err, os.Remove(old))
	}
	l.day, l.said = day, map[api.AuditEntry]time.Time{}
	return err
}

// files returns those of all days, oldest first.
func (l *Log) files() ([]string, error) { return filepath.Glob(filepath.Join(l.dir, "*"+suffix)) }

// Entries returns the lines of the last days, oldest first.
func (l *Log) Entries() ([]api.AuditEntry, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	files, err := l.files()
	if err != nil {
		return nil, err
	}
	var days [][]byte
	shown := 0
	for _, file := range slices.Backward(files) {
		text, err := durable.ReadFileLimit(file, 2*maxDay)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("read the audit log: %w", err)
		}
		if shown += len(text); shown > maxShown && len(days) > 0 {
			break
		}
		days = append(days, text)
	}
	all := []api.AuditEntry{}
	for _, text := range slices.Backward(days) {
		for e := range entries(text) {
			all = append(all, e)
		}
	}
	return all, nil
}

// entries are the lines of a file, each with its length. One that a power cut tore is left out.
func entries(text []byte) iter.Seq2[api.AuditEntry, int] {
	return func(yield func(api.AuditEntry, int) bool) {
		for line := range bytes.Lines(text) {
			var e api.AuditEntry
			if json.Unmarshal(line, &e) == nil && !yield(e, len(line)) {
				return
			}
		}
	}
}
