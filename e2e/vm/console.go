package vm

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"regexp"
	"sync"
	"time"
)

// Console is what a machine has printed on its serial line, over all of its boots. Terminal control is taken out.
type Console struct {
	mu   sync.Mutex
	log  io.Writer
	text []byte
	// offset is how far WaitFor has come.
	offset int
	lines  []Line
	// partial is the line that has no end yet, since its first byte.
	partial      []byte
	partialSince time.Duration
	powerOn      time.Time
	changed      chan struct{}
	closed       bool
	escape       escapeState
}

// Line is a line of the console and when it began, counted from the last power-on.
type Line struct {
	At   time.Duration
	Text string
}

type escapeState int

const (
	stateText   escapeState = iota
	stateEscape             // after ESC
	stateCSI                // in a control sequence, after ESC [
)

func newConsole(log io.Writer) *Console {
	return &Console{log: log, changed: make(chan struct{}), powerOn: time.Now()}
}

// markPowerOn notes a power-on: the lines' time is counted from here.
func (c *Console) markPowerOn(what string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.endLine()
	c.powerOn = time.Now()
	c.escape = stateText
	c.appendText([]byte("--- " + what + " ---\n"))
}

// Write takes what the machine prints.
func (c *Console) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.appendText(c.stripControl(p))
	return len(p), nil
}

// appendText takes text without terminal control.
func (c *Console) appendText(p []byte) {
	c.text = append(c.text, p...)
	for len(p) > 0 {
		if len(c.partial) == 0 {
			c.partialSince = time.Since(c.powerOn)
		}
		line, rest, ended := bytes.Cut(p, []byte("\n"))
		c.partial = append(c.partial, line...)
		p = rest
		if ended {
			c.endLine()
		}
	}
	close(c.changed)
	c.changed = make(chan struct{})
}

func (c *Console) endLine() {
	if len(bytes.TrimSpace(c.partial)) > 0 {
		l := Line{At: c.partialSince, Text: string(c.partial)}
		c.lines = append(c.lines, l)
		// The log is for people; a full disk fails the test elsewhere.
		_, _ = fmt.Fprintf(c.log, "%7.2f %s\n", l.At.Seconds(), l.Text)
	}
	c.partial = c.partial[:0]
}

// stripControl takes out carriage returns and escape sequences, which may be cut anywhere.
func (c *Console) stripControl(p []byte) []byte {
	out := make([]byte, 0, len(p))
	for _, b := range p {
		switch {
		case c.escape == stateEscape && b == '[':
			c.escape = stateCSI
		case c.escape == stateEscape:
			c.escape = stateText
		case c.escape == stateCSI:
			if b >= 0x40 && b <= 0x7e {
				c.escape = stateText
			}
		case b == 0x1b:
			c.escape = stateEscape
		case b == '\n' || b == '\t' || b >= 0x20:
			out = append(out, b)
		}
	}
	return out
}

// close says that no more will come.
func (c *Console) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.closed {
		c.endLine()
		c.closed = true
		close(c.changed)
		c.changed = make(chan struct{})
	}
}

// WaitFor returns the next match of a pattern since the last one that was waited for; the text may be printed already.
func (c *Console) WaitFor(ctx context.Context, pattern *regexp.Regexp) (string, error) {
	for {
		c.mu.Lock()
		if at := pattern.FindIndex(c.text[c.offset:]); at != nil {
			match := string(c.text[c.offset+at[0] : c.offset+at[1]])
			c.offset += at[1]
			c.mu.Unlock()
			return match, nil
		}
		changed, closed, tail := c.changed, c.closed, lastLines(c.text, 12)
		c.mu.Unlock()
		if closed {
			return "", fmt.Errorf("wait for %q on the console: %w; it ends\n%s", pattern, ErrOff, tail)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return "", fmt.Errorf("wait for %q on the console: %w; it ends\n%s", pattern, ctx.Err(), tail)
		}
	}
}

// Skip lets WaitFor see only what is printed from now on.
func (c *Console) Skip() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.offset = len(c.text)
}

// String returns everything that was printed.
func (c *Console) String() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return string(c.text)
}

// Lines returns every finished line that is not blank.
func (c *Console) Lines() []Line {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([]Line(nil), c.lines...)
}

// lastLines returns the last n lines of text.
func lastLines(text []byte, n int) []byte {
	at := len(text)
	for range n + 1 {
		at = bytes.LastIndexByte(text[:max(at, 0)], '\n')
		if at < 0 {
			return text
		}
	}
	return text[at+1:]
}

// echoWriter sends back what a machine prints, and no more than the pipe to it holds.
type echoWriter struct {
	serial    io.Writer
	remaining int
}

func (e *echoWriter) Write(p []byte) (int, error) {
	back := p[:min(len(p), e.remaining)]
	e.remaining -= len(back)
	_, _ = e.serial.Write(back) // QEMU may have ended
	return len(p), nil
}
