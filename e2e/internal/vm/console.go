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

// Console holds a machine's serial output across all boots, without terminal control sequences.
type Console struct {
	mu   sync.Mutex
	log  io.Writer
	text []byte
	// offset is the position in text where WaitFor resumes.
	offset int
	lines  []Line
	// partial is the unterminated last line, which began at partialSince.
	partial      []byte
	partialSince time.Duration
	powerOn      time.Time
	changed      chan struct{}
	closed       bool
	escape       escapeState
}

// Line is a console line and its start time, relative to the last power-on.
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

// markPowerOn records a power-on and resets the time base of the lines.
func (c *Console) markPowerOn(what string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.endLine()
	c.powerOn = time.Now()
	c.escape = stateText
	c.appendText([]byte("--- " + what + " ---\n"))
}

// Write appends the machine's output.
func (c *Console) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.appendText(c.stripControl(p))
	return len(p), nil
}

// appendText appends text that has no control sequences.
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
		// The log is only a debugging aid; a full disk fails the test elsewhere.
		_, _ = fmt.Fprintf(c.log, "%7.2f %s\n", l.At.Seconds(), l.Text)
	}
	c.partial = c.partial[:0]
}

// stripControl removes carriage returns and escape sequences, which may be split across writes.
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

// close marks the end of the output.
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

// WaitFor returns the first match of pattern after the previous match, waiting for it if necessary.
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
			return "", fmt.Errorf("wait for %q on the console: %w; last output:\n%s", pattern, ErrOff, tail)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return "", fmt.Errorf("wait for %q on the console: %w; last output:\n%s", pattern, ctx.Err(), tail)
		}
	}
}

// Skip makes WaitFor ignore the output so far.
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

// echoWriter echoes a machine's output to its serial input, up to a limit that must fit in the pipe buffer.
type echoWriter struct {
	serial    io.Writer
	remaining int
}

func (e *echoWriter) Write(p []byte) (int, error) {
	back := p[:min(len(p), e.remaining)]
	e.remaining -= len(back)
	_, _ = e.serial.Write(back) // QEMU may have exited
	return len(p), nil
}
