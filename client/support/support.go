// Package support collects a support bundle for diagnosing machines remotely.
//
// The bundle contains only the files in an allowlist ([files]). Nothing is redacted, because pattern matching would
// miss unknown secrets. Instead, configurations, keys, tokens and K3s's files are never requested. The exception is
// [Options.Journal].
package support

import (
	"archive/zip"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/sanitize"
)

// Machine is a machine to collect from.
type Machine struct {
	// Name is the machine's directory in the bundle.
	Name   string
	Client *api.Client
}

// Options selects what a bundle contains.
type Options struct {
	// Journal adds [journalFiles], which may contain secrets. A node gives them only to an admin.
	Journal bool
}

const (
	// machineTimeout covers all requests to one machine. A relay may be slow. journalTimeout replaces it if the journal
	// is included.
	machineTimeout = time.Minute
	journalTimeout = 5 * time.Minute
	// journalPeriod is how far back the journal goes, and maxJournalSize limits each of its files, in bytes.
	journalPeriod  = 6 * time.Hour
	maxJournalSize = 32 << 20
)

// maxParallel is the number of machines queried concurrently.
const maxParallel = 8

type file struct {
	name    string
	collect func(context.Context, *api.Client, io.Writer) error
}

// files lists the files collected from each machine.
var files = []file{
	{"why.txt", func(ctx context.Context, c *api.Client, w io.Writer) error {
		s, err := api.Call(ctx, c, api.GetStatus, nil)
		if err != nil {
			return err
		}
		return api.WriteWhyWide(w, s)
	}},
	{"status.json", asJSON(api.GetStatus, nil)},
	{"nodes.json", asJSON(api.GetNodes, nil)},
	{"events.json", asJSON(api.GetEvents, nil)},
	{"ledger.json", asJSON(api.GetLedger, "")},
	{"rollout.json", asJSON(api.GetRollout, nil)},
	{"metrics.txt", func(ctx context.Context, c *api.Client, w io.Writer) error {
		text, err := api.Call(ctx, c, api.GetMetrics, nil)
		if err != nil {
			return err
		}
		_, err = io.WriteString(w, string(text))
		return err
	}},
	{"machine.json", asJSON(api.GetStats, nil)},
	{"tpm-event-log.bin", func(ctx context.Context, c *api.Client, w io.Writer) error {
		log, err := api.Call(ctx, c, api.GetTPMEventLog, nil)
		if err != nil {
			return err
		}
		_, err = w.Write(log)
		return err
	}},
	{"agent.log", func(ctx context.Context, c *api.Client, w io.Writer) error {
		lines, err := api.Call(ctx, c, api.GetLog, nil)
		if err != nil {
			return err
		}
		_, err = io.WriteString(w, strings.Join(append(lines, ""), "\n"))
		return err
	}},
}

var journalFiles = []file{{"k3s.log", fromJournal(api.LogK3s)}, {"journal.log", fromJournal(api.LogSystem)}}

func fromJournal(source api.LogSource) func(context.Context, *api.Client, io.Writer) error {
	return func(ctx context.Context, c *api.Client, w io.Writer) error {
		req := api.JournalRequest{Source: source, Seconds: int64(journalPeriod / time.Second)}
		for size := 0; size < maxJournalSize; {
			page, err := api.Call(ctx, c, api.GetJournal, req)
			if err != nil {
				return err
			}
			n, err := io.WriteString(w, strings.Join(append(page.Lines, ""), "\n"))
			if err != nil || !page.More {
				return err
			}
			size += n
			req.Cursor = page.Cursor
		}
		return fmt.Errorf("the lines after the first %d MiB", maxJournalSize>>20)
	}
}

func asJSON[Req, Resp any](
	e api.Endpoint[Req, Resp], req Req,
) func(context.Context, *api.Client, io.Writer) error {
	return func(ctx context.Context, c *api.Client, w io.Writer) error {
		resp, err := api.Call(ctx, c, e, req)
		if err != nil {
			return err
		}
		return api.WriteJSON(w, resp)
	}
}

// Write queries all machines and writes a zip archive with one directory each. Failures are returned, and listed one
// per line in failed.txt. If no machine responds, Write writes nothing and returns an error.
func Write(ctx context.Context, w io.Writer, machines []Machine, opts Options) (failed []string, err error) {
	wanted, timeout := files, machineTimeout
	if opts.Journal {
		wanted, timeout = slices.Concat(files, journalFiles), journalTimeout
	}
	results := make([]map[string][]byte, len(machines))
	missing := make([][]string, len(machines))
	sem := make(chan struct{}, maxParallel)
	var wg sync.WaitGroup
	for i, m := range machines {
		wg.Go(func() {
			sem <- struct{}{}
			defer func() { <-sem }()
			results[i], missing[i] = m.collect(ctx, wanted, timeout)
		})
	}
	wg.Wait()
	failed = slices.Concat(missing...)
	if !slices.ContainsFunc(results, func(a map[string][]byte) bool { return len(a) > 0 }) {
		return failed, errors.New(strings.Join(failed, "; "))
	}
	bundle := zip.NewWriter(w)
	add := func(name string, text []byte) {
		if err != nil {
			return
		}
		var entry io.Writer
		entry, err = bundle.CreateHeader(&zip.FileHeader{Name: name, Method: zip.Deflate, Modified: time.Now()})
		if err == nil {
			_, err = entry.Write(text)
		}
	}
	for i, m := range machines {
		for _, f := range wanted {
			if text := results[i][f.name]; len(text) > 0 {
				add(m.dirName()+"/"+f.name, text)
			}
		}
	}
	if len(failed) > 0 {
		add("failed.txt", []byte(strings.Join(failed, "\n")+"\n"))
	}
	if err == nil {
		err = bundle.Close()
	}
	return failed, err
}

// collect returns the machine's responses by file name, and a message for each failure. It keeps the part of a
// log that arrived before a failure.
func (m Machine) collect(ctx context.Context, wanted []file, timeout time.Duration) (results map[string][]byte, failed []string) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	results = map[string][]byte{}
	var firstError string
	for _, f := range wanted {
		var text bytes.Buffer
		if err := f.collect(ctx, m.Client, &text); err != nil {
			reason := sanitize.Line(err.Error())
			firstError = cmp.Or(firstError, reason)
			failed = append(failed, fmt.Sprintf("%s/%s: %s", m.dirName(), f.name, reason))
		}
		if text.Len() > 0 {
			results[f.name] = text.Bytes()
		}
	}
	if len(results) == 0 {
		failed = []string{m.dirName() + ": " + firstError}
	}
	return results, failed
}

// unsafeNameChars matches what is not portable in a directory name. Machine names are untrusted input.
var unsafeNameChars = regexp.MustCompile(`[^A-Za-z0-9.-]|^\.+`)

func (m Machine) dirName() string { return unsafeNameChars.ReplaceAllString(m.Name, "_") }
