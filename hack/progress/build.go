package main

import (
	"fmt"
	"strings"
	"time"
)

const (
	// stalePrefix marks a package that is not in the build cache. Its import path and directory follow.
	stalePrefix = "+ "
	// rateWindow is the period over which the compile rate is measured. An estimate needs at least minRateDuration and
	// minRatePackages, because linking also takes time.
	rateWindow      = 2 * time.Minute
	minRateDuration = 20 * time.Second
	minRatePackages = 10
)

// build tracks progress as a number of packages. Weighting them by source size did not improve the estimate.
type build struct {
	listed         map[string]bool // by import path and directory, because builds share packages
	pending        map[string]int  // by import path: the number of versions not yet started
	total, started int
	downloaded     int      // modules
	samples        []sample // within rateWindow, oldest first
}

// sample is the number of packages started at a point in time.
type sample struct {
	at      time.Time
	started int
}

func newBuild() *build { return &build{listed: map[string]bool{}, pending: map[string]int{}} }

// parseLine processes a line of the go command's output. It returns false if the line should be shown to the user.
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
		// Count an import path even if it was not listed as stale. That happens when the package is compiled with other
		// flags than it was listed with.
		return line != "" && !strings.ContainsAny(line, " \t:")
	}
	if b.started == 0 {
		b.samples = []sample{{at: now}}
	}
	b.pending[line]--
	b.started++
	return true
}

// status returns the progress message.
func (b *build) status(now time.Time) string {
	switch {
	case b.started == 0 && b.total == 0 && b.downloaded > 0:
		return fmt.Sprintf("downloading modules, %d so far", b.downloaded)
	case b.started == 0:
		return fmt.Sprintf("finding packages to compile, %d so far", b.total)
	case b.started == b.total:
		return fmt.Sprintf("%d packages compiled, linking", b.total)
	}
	text := fmt.Sprintf("compiling package %d of %d", b.started, b.total)
	if remaining, ok := b.estimateRemaining(now); ok {
		text += ", " + formatRemaining(remaining)
	}
	return text
}

// estimateRemaining estimates the remaining time from the recent compile rate.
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
