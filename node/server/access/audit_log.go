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
	// retentionDays is how many files there are, one for each day on which somebody asked.
	retentionDays = 30
	// maxFileSize bounds such a file, in bytes.
	maxFileSize = 4 << 20
	// maxBytesPerUser bounds the changes of one operator in it, about 1,200 lines: nobody hides one behind thousands, or leaves no
	// room for those of others.
	maxBytesPerUser = 256 << 10
	// maxReadBytes bounds looks and refusals in it: whoever may change nothing keeps no change out of the log.
	maxReadBytes = 128 << 10
	// dedupInterval is how long the same look, or the same refusal, is not written a second time: a page asks every two
	// seconds, and the disk may be a card.
	dedupInterval = time.Hour
	// maxDedupEntries bounds what is remembered for that.
	maxDedupEntries = 1000
	// maxListSize is how much is read back, in bytes. It is more than one operator can have written in all days: else a
	// thief would add lines until nobody is shown the first ones.
	maxListSize = retentionDays*(maxBytesPerUser+maxReadBytes) + 1<<20
	// maxFieldLength bounds what a caller can have written of itself, in bytes, and maxLineLength a line with it.
	maxFieldLength = 256
	maxLineLength  = 4 * maxFieldLength
)

// AuditLog is who asked this machine for what: lines of JSON, in a file a day.
type AuditLog struct {
	dir string
	log *slog.Logger

	mu         sync.Mutex
	day        string
	size       int64            // of the day's file, in bytes,
	bytesByKey map[string]int64 // what of it each key has taken,
	readBytes  int64            // and what looks and refusals have, since the agent started
	torn       bool             // its last line has no end
	lastLogged map[api.AuditEntry]time.Time
}

// NewAuditLog keeps the log in a folder, which the first line makes.
func NewAuditLog(dir string, log *slog.Logger) *AuditLog { return &AuditLog{dir: dir, log: log} }

// WrapLocal notes what root changes on the machine's own socket. Root may read without being seen: it could read the disk.
func (l *AuditLog) WrapLocal(routes http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		caller, rec := &api.Caller{Me: api.Root}, &statusRecorder{ResponseWriter: w}
		routes.ServeHTTP(rec, r.WithContext(api.WithCaller(r.Context(), caller)))
		reads := r.Method == http.MethodGet || r.Method == http.MethodHead || caller.DryRun
		if !reads && l.hasCapacity("") { // a script of root's may run wild
			l.record(r, caller, "", rec.outcome())
		}
	})
}

// hasCapacity tells whether a deed by this key would be written down. One that would not must not be done.
func (l *AuditLog) hasCapacity(key string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.rotate(time.Now().UTC()); err != nil {
		return true // a broken disk must not keep people from mending the site
	}
	return min(maxBytesPerUser-l.bytesByKey[key], maxFileSize-l.size) >= maxLineLength
}

func (l *AuditLog) record(r *http.Request, caller *api.Caller, peer, outcome string) {
	name, route := api.RouteOf(r)
	e := api.AuditEntry{
		User: caller.Name, Role: caller.Role, Peer: peer, Route: name, Target: caller.Target, Outcome: outcome,
	}
	if e.Route == "" {
		e.Route = truncate(r.Method + " " + r.URL.Path)
	}
	if e.Target == "" && strings.HasSuffix(name, "}") {
		e.Target = path.Base(r.URL.Path)
	}
	e.Target = truncate(e.Target)
	rejected := outcome == outcomeRefused || outcome == outcomeUsageError
	readOnly := route.ReadOnly || caller.DryRun || rejected
	if err := l.write(e, readOnly); err != nil { // a full disk costs the line, and not the answer
		l.log.Warn("the audit log misses a line", "peer", e.Peer,
			"request", strings.Join([]string{e.User, e.Route, e.Target, e.Outcome}, " "), "error", err)
	}
}

func truncate(text string) string { return text[:min(len(text), maxFieldLength)] }

// write appends a line. A look may be left out.
func (l *AuditLog) write(e api.AuditEntry, readOnly bool) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now().UTC()
	if err := l.rotate(now); err != nil {
		return err
	}
	capacity := 2*maxFileSize - l.size // a change was made because there was room: several at once may need more
	if readOnly {
		capacity = min(maxReadBytes-l.readBytes, maxFileSize-l.size)
		if at, before := l.lastLogged[e]; before && now.Sub(at) < dedupInterval {
			return nil
		}
		if len(l.lastLogged) >= maxDedupEntries {
			clear(l.lastLogged)
		}
		l.lastLogged[e] = now
	}
	e.Time = now
	line, err := json.Marshal(e)
	if err != nil {
		return err
	}
	if line = append(line, '\n'); l.torn {
		line = append([]byte{'\n'}, line...)
	}
	if int64(len(line)) > capacity {
		return nil
	}
	f, err := os.OpenFile(filepath.Join(l.dir, l.day+fileSuffix), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	n, err := f.Write(line)
	l.size += int64(n)
	l.torn = err != nil
	if readOnly {
		l.readBytes += int64(n)
	} else {
		l.bytesByKey[e.Peer] += int64(n)
	}
	return errors.Join(err, f.Close())
}

const fileSuffix = ".jsonl"

// rotate begins a file at the first line of a day, and goes on with it after a start.
func (l *AuditLog) rotate(now time.Time) error {
	day := now.Format(time.DateOnly)
	if day == l.day {
		return nil
	}
	if err := os.MkdirAll(l.dir, 0o700); err != nil {
		return err
	}
	text, err := durable.ReadFileLimit(filepath.Join(l.dir, day+fileSuffix), 2*maxFileSize)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	l.size, l.bytesByKey, l.readBytes = int64(len(text)), map[string]int64{}, 0
	l.torn = len(text) > 0 && text[len(text)-1] != '\n'
	for e, length := range parseEntries(text) {
		l.bytesByKey[e.Peer] += int64(length)
	}
	files, err := l.files()
	if err != nil {
		return err
	}
	files = slices.DeleteFunc(files, func(file string) bool { return filepath.Base(file) == day+fileSuffix })
	for _, old := range files[:max(0, len(files)+1-retentionDays)] {
		err = errors.Join(err, os.Remove(old))
	}
	l.day, l.lastLogged = day, map[api.AuditEntry]time.Time{}
	return err
}

// files returns those of all days, oldest first.
func (l *AuditLog) files() ([]string, error) {
	return filepath.Glob(filepath.Join(l.dir, "*"+fileSuffix))
}

// Entries returns the lines of the last days, oldest first.
func (l *AuditLog) Entries() ([]api.AuditEntry, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	files, err := l.files()
	if err != nil {
		return nil, err
	}
	var days [][]byte
	total := 0
	for _, file := range slices.Backward(files) {
		text, err := durable.ReadFileLimit(file, 2*maxFileSize)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("read the audit log: %w", err)
		}
		if total += len(text); total > maxListSize && len(days) > 0 {
			break
		}
		days = append(days, text)
	}
	all := []api.AuditEntry{}
	for _, text := range slices.Backward(days) {
		for e := range parseEntries(text) {
			all = append(all, e)
		}
	}
	return all, nil
}

// parseEntries are the lines of a file, each with its length. One that a power cut tore is left out.
func parseEntries(text []byte) iter.Seq2[api.AuditEntry, int] {
	return func(yield func(api.AuditEntry, int) bool) {
		for line := range bytes.Lines(text) {
			var e api.AuditEntry
			if json.Unmarshal(line, &e) == nil && !yield(e, len(line)) {
				return
			}
		}
	}
}
