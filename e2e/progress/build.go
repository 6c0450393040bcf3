package main

import (
	"fmt"
	"strings"
	"time"
)

const (
	// stalePrefix begins a line about a package that is not in the build cache; its import path and its folder follow.
	stalePrefix = "+ "
	// rateWindow is the time whose pace the estimate goes by. It needs minRateDuration and minRatePackages at least:
	// links take long, too.
	rateWindow      = 2 * time.Minute
	minRateDuration = 20 * time.Second
	minRatePackages = 10
)

// build is how far the packages are. They are counted, not weighed: a weight by the size of their source
// estimated no better.
type build struct {
	listed         map[string]bool // import path and folder: several builds may need one package, and it is compiled once
	pending        map[string]int  // by import path, how often it is still to be begun: once for each of its versions
	total, started int
	downloaded     int      // modules
	samples        []sample // of the last rateWindow, the oldest first
}

// sample is how many packages had been begun at a time.
type sample struct {
	at      time.Time
	started int
}

func newBuild() *build { return &build{listed: map[string]bool{}, pending: map[string]int{}} }

// parseLine takes a line of a go command; false means that the line is for people.
func (b *build) parseLine(line string, now time.Time) bool {
	if entry, ok := strings.CutPrefix(line, stalePrefix); ok {
		if !b.listed[entry] {
			b.listed[entry] = true
			path, _, _ := strings.Cut(entry, " ")
			b.pending[path]++
			b.total++
		}
		return true
	}
	if strings.HasPrefix(line, "go: downloading ") {
		b.downloaded++
		return true
	}
	if b.pending[line] == 0 {
		// An import path all the same: it is compiled with other flags than it was listed with.
		return line != "" && !strings.ContainsAny(line, " \t:")
	}
	if b.started == 0 {
		b.samples = []sample{{at: now}}
	}
	b.pending[line]--
	b.started++
	return true
}

// status is what to tell at now.
func (b *build) status(now time.Time) string {
	switch {
	case b.started == 0 && b.total == 0 && b.downloaded > 0:
		return fmt.Sprintf("downloading modules, %d so far", b.downloaded)
	case b.started == 0:
		return fmt.Sprintf("looking for what is to be compiled, %d packages so far", b.total)
	case b.started == b.total:
		return fmt.Sprintf("%d packages compiled, linking", b.total)
	}
	text := fmt.Sprintf("compiling package %d of %d", b.started, b.total)
	if remaining, ok := b.estimateRemaining(now); ok {
		text += ", " + formatRemaining(remaining)
	}
	return text
}

// estimateRemaining estimates how long the rest takes at the pace of late.
func (b *build) estimateRemaining(now time.Time) (remaining time.Duration, ok bool) {
	for len(b.samples) > 1 && now.Sub(b.samples[1].at) >= rateWindow {
		b.samples = b.samples[1:]
	}
	first := b.samples[0]
	b.samples = append(b.samples, sample{now, b.started})
	elapsed, compiled := now.Sub(first.at), b.started-first.started
	if elapsed < minRateDuration || compiled < minRatePackages {
		return 0, false
	}
	return elapsed * time.Duration(b.total-b.started) / time.Duration(compiled), true
}

func formatRemaining(remaining time.Duration) string {
	switch minutes := int(remaining.Round(time.Minute) / time.Minute); minutes {
	case 0:
		return "less than a minute left"
	case 1:
		return "about a minute left"
	default:
		return fmt.Sprintf("about %d minutes left", minutes)
	}
}
