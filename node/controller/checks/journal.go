package checks

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/roles"
)

// maxPageSize is the size of the messages after which a page is full, in bytes.
const maxPageSize = 256 << 10

// journalFilters holds journalctl's arguments for each source. --dmesg would omit earlier boots.
var journalFilters = map[api.LogSource][]string{
	api.LogAgent:  {"-u", "muster"},
	api.LogK3s:    {"-u", "k3s", "-u", "k3s-agent"},
	api.LogKernel: {"_TRANSPORT=kernel"},
	api.LogSystem: nil,
}

// Journal returns a page of a log from the systemd journal.
func Journal(ctx context.Context, req api.JournalRequest) (api.JournalPage, error) {
	filter, known := journalFilters[req.Source]
	switch {
	case !known:
		return api.JournalPage{}, api.UsageError(fmt.Errorf("unknown log %.64q; use agent, k3s, kernel or system", req.Source))
	case req.Source != api.LogAgent && !api.CallerOf(ctx).Role.Includes(roles.LevelAdmin):
		return api.JournalPage{}, fmt.Errorf("%w: the %s log may contain secrets, and requires the role admin",
			api.ErrRefused, req.Source)
	}
	// A time before 1970 would be an error, and some machines boot with that date.
	start := fmt.Sprintf("--since=@%d", max(0, time.Now().Unix()-max(0, req.Seconds)))
	if req.Cursor != "" {
		start = "--after-cursor=" + req.Cursor
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// --lines is not used, because its meaning next to --since depends on systemd's version.
	args := slices.Concat([]string{"--output=json", "--output-fields=MESSAGE,SYSLOG_IDENTIFIER", "--all", "--quiet", start}, filter)
	cmd := exec.CommandContext(ctx, "journalctl", args...)
	stderr := &strings.Builder{}
	cmd.Stderr = stderr
	stdout, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return api.JournalPage{}, fmt.Errorf("read the journal: %w", err)
	}
	page, err := readPage(stdout, req)
	stopsEarly := page.More || err != nil
	if stopsEarly {
		cancel()
	}
	if exit := cmd.Wait(); exit != nil && !stopsEarly {
		err = &process.Error{Command: "journalctl", Stderr: strings.TrimSpace(stderr.String()), Err: exit}
	}
	if err != nil {
		return api.JournalPage{}, fmt.Errorf("read the journal: %w", err)
	}
	return page, nil
}

// journalEntry is an entry in journalctl's JSON format.
type journalEntry struct {
	Cursor       string          `json:"__CURSOR"`
	Microseconds int64           `json:"__REALTIME_TIMESTAMP,string"`
	Message      json.RawMessage `json:"MESSAGE"`
	Program      json.RawMessage `json:"SYSLOG_IDENTIFIER"`
}

// fieldText returns the value of an entry's field, which is an array of bytes if it is not printable.
func fieldText(field json.RawMessage) (text string) {
	var binary []byte
	if json.Unmarshal(field, &text) != nil && json.Unmarshal(field, &binary) == nil {
		return string(binary)
	}
	return text
}

func readPage(r io.Reader, req api.JournalRequest) (api.JournalPage, error) {
	page := api.JournalPage{Lines: []string{}, Cursor: req.Cursor}
	entries := json.NewDecoder(r)
	for size := 0; size < maxPageSize; {
		var entry journalEntry
		if err := entries.Decode(&entry); errors.Is(err, io.EOF) {
			return page, nil
		} else if err != nil {
			return page, err
		}
		text := fieldText(entry.Message)
		if req.Source == api.LogSystem {
			text = fieldText(entry.Program) + ": " + text
		}
		page.Cursor = entry.Cursor
		size = size + len(text) + 1
		if req.Source != api.LogAgent {
			page.Lines = append(page.Lines, time.UnixMicro(entry.Microseconds).UTC().Format(time.RFC3339)+" "+text)
		} else if agentLogLine.MatchString(text) {
			page.Lines = append(page.Lines, text)
		}
	}
	page.More = true
	return page, nil
}
