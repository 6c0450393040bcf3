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
	// retentionDays is the number of files to keep. There is one for each day with requests.
	retentionDays = 30
	// maxFileSize limits one day's file, in bytes.
	maxFileSize = 4 << 20
	// maxBytesPerUser limits the log space for one user's changes per day, to about 1,200 lines. A user can then
	// neither hide an entry in a flood of requests nor use up the space of other users.
	maxBytesPerUser = 256 << 10
	// maxReadBytes limits reads and rejected requests per day, so that a user without write access cannot crowd out
	// changes.
	maxReadBytes = 128 << 10
	// dedupInterval is how long identical reads and rejections are suppressed. The web UI polls every two seconds, and
	// the disk may be an SD card.
	dedupInterval = time.Hour
	// maxDedupEntries limits the entries that are remembered for deduplication.
	maxDedupEntries = 1000
	// maxListSize limits how many bytes Entries reads. It exceeds what one user can write in all retained days, so that
	// an attacker cannot push earlier entries out of view.
	maxListSize = retentionDays*(maxBytesPerUser+maxReadBytes) + 1<<20
	// maxFieldLength limits a caller-controlled field, and maxLineLength a whole line, in bytes.
	maxFieldLength = 256
	maxLineLength  = 4 * maxFieldLength
)

// AuditLog records the API requests to this node as JSON lines, in one file per day.
type AuditLog struct {
	dir string
	log *slog.Logger
	// writes keeps a hung disk from blocking the requests that would diagnose it.
	writes durable.Queue

	mu         sync.Mutex
	day        string
	size       int64            // of today's file, in bytes
	bytesByKey map[string]int64 // bytes written for each user key
	readBytes  int64            // bytes of reads and rejections since the agent started
	torn       bool             // the last line is incomplete
	lastLogged map[api.AuditEntry]time.Time
}

// NewAuditLog returns a log in dir, which is created on first use.
func NewAuditLog(dir string, log *slog.Logger) *AuditLog { return &AuditLog{dir: dir, log: log} }

// WrapLocal audits the changes that root makes on the local socket. Reads are not audited, since root could read the
// disk anyway.
func (l *AuditLog) WrapLocal(routes http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		caller, rec := &api.Caller{Me: api.Root}, &statusRecorder{ResponseWriter: w}
		routes.ServeHTTP(rec, r.WithContext(api.WithCaller(r.Context(), caller)))
		reads := r.Method == http.MethodGet || r.Method == http.MethodHead || caller.DryRun
		if !reads && l.hasCapacity("") { // a runaway script must not fill the log
			l.record(r, caller, "", rec.outcome())
		}
	})
}

// hasCapacity reports whether the log has space for a change by this key. The caller must refuse a change that cannot
// be logged.
func (l *AuditLog) hasCapacity(key string) bool {
	err := l.writes.Do(func() error { return l.checkCapacity(key) })
	return !errors.Is(err, errNoCapacity) // a failed disk must not keep users from repairing the site
}

var errNoCapacity = errors.New("the audit log is full")

func (l *AuditLog) checkCapacity(key string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.rotate(time.Now().UTC()); err != nil {
		return err
	}
	if min(maxBytesPerUser-l.bytesByKey[key], maxFileSize-l.size) < maxLineLength {
		return errNoCapacity
	}
	return nil
}

func (l *AuditLog) record(r *http.Request, caller *api.Caller, peer, outcome string) {
	name, route := api.RouteOf(r)
	e := api.AuditEntry{
		User: caller.Name, Role: caller.Role, Peer: peer, Route: name, Target: caller.Target, DryRun: caller.DryRun,
		Outcome: outcome,
	}
	if e.Route == "" {
		e.Route = truncate(r.Method + " " + r.URL.Path)
	}
	if e.Target == "" && strings.HasSuffix(name, "}") {
		e.Target = path.Base(r.URL.Path)
	}
	e.Target = truncate(e.Target)
	rejected := outcome == outcomeRefused || outcome == outcomeUsageError
	l.add(e, route.ReadOnly || caller.DryRun || rejected)
}

func (l *AuditLog) add(e api.AuditEntry, readOnly bool) {
	err := l.writes.Do(func() error { return l.write(e, readOnly) })
	if readOnly && errors.Is(err, durable.ErrOverdue) {
		return // most are duplicates
	}
	if err != nil { // a full disk loses the entry but does not fail the request
		l.log.Warn("failed to write audit log entry", "peer", e.Peer,
			"request", strings.Join([]string{e.User, e.Route, e.Target, e.Outcome}, " "), "error", err)
	}
}

func truncate(text string) string { return text[:min(len(text), maxFieldLength)] }

// write appends an entry. A read-only entry may be dropped.
func (l *AuditLog) write(e api.AuditEntry, readOnly bool) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now().UTC()
	if err := l.rotate(now); err != nil {
		return err
	}
	capacity := 2*maxFileSize - l.size // concurrent changes that passed hasCapacity may exceed the limit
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

// rotate switches to the current day's file and deletes old ones. After a restart it resumes the existing file.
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

// files returns the paths of all log files, oldest first.
func (l *AuditLog) files() ([]string, error) {
	return filepath.Glob(filepath.Join(l.dir, "*"+fileSuffix))
}

// Entries returns the entries of the most recent days, oldest first.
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

// parseEntries yields each entry of a file with its length in bytes. It skips lines that a power cut truncated.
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
