package cmdutil

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"golang.org/x/term"

	"github.com/muster-edge/muster/internal/progress"
)

const (
	// RedrawInterval is the time between two updates on a terminal. logInterval applies to other output, and is longer
	// because a log keeps every line.
	RedrawInterval = 200 * time.Millisecond
	logInterval    = 5 * time.Second
	// forwardInterval applies when another process displays the progress.
	forwardInterval = time.Second
)

// Meter displays the progress of a long operation. On a terminal it redraws one line. Otherwise it prints a line at the
// start of each step and every few seconds. It also updates without new reports, so that a slow command does not look
// hung.
type Meter struct {
	w     io.Writer
	width func() int // terminal columns; 0 if not a terminal
	now   func() time.Time

	mu       sync.Mutex
	Started  time.Time // the origin of the elapsed time
	step     progress.Step
	lastDraw time.Time
	drawn    int64 // bytes done at the last draw
	onScreen bool  // the current line has no newline yet

	closeOnce sync.Once
	stop      chan struct{}
	stopped   chan struct{}
}

// A ProgressForwarder is a writer that sends progress to another process for display. A [Meter] passes it values
// instead of formatted text.
type ProgressForwarder interface {
	ForwardProgress(progress.Report)
}

// StartMeter displays progress on w until Close. When ctx is done, it prints that the command is cleaning up. Whoever
// reads w may have exited by then, so SIGPIPE is prevented from terminating the process.
func StartMeter(ctx context.Context, w io.Writer) *Meter {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	m := NewMeter(w, func() int { return TerminalWidth(w) }, time.Now)
	m.stop, m.stopped = make(chan struct{}), make(chan struct{})
	go m.run(ctx)
	return m
}

// NewMeter returns a meter that the caller drives with [Meter.Tick]. width returns 0 if w is not a terminal.
func NewMeter(w io.Writer, width func() int, now func() time.Time) *Meter {
	return &Meter{w: w, width: width, now: now, Started: now()}
}

func (m *Meter) run(ctx context.Context) {
	defer close(m.stopped)
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	interrupted := ctx.Done()
	for {
		select {
		case <-m.stop:
			return
		case <-interrupted:
			interrupted = nil
			if m.currentStep() != "" {
				m.Println("interrupted; cleaning up…")
			}
		case <-tick.C:
			m.Tick()
		}
	}
}

// deploySteps maps the step names of package deploy to display text.
var deploySteps = map[string]string{
	"oem": "create COS_OEM", "slots": "create COS_STATE", "active": "write the active slot", "passive": "copy active to passive",
	"recovery": "copy active to recovery", "persistent": "create COS_PERSISTENT", "esp": "create COS_GRUB",
	"medium": "write the ISO image", "table": "write the partition table", "boot sector": "write the boot sector",
}

// ShowProgress is a progress callback for packages image, upgrade and deploy.
func (m *Meter) ShowProgress(p progress.Report) {
	m.Report(cmp.Or(deploySteps[p.Step], p.Step), p.Done, p.Total)
}

// Report records that done of total bytes of a step are complete. total is 0 if it is unknown.
func (m *Meter) Report(step string, done, total int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.now()
	if step != m.step.Name {
		if m.step.Name != "" {
			m.finishLine()
		}
		m.lastDraw, m.drawn = time.Time{}, 0
	}
	m.step.Update(now, step, done, total)
	if now.Sub(m.lastDraw) >= m.interval() {
		m.draw(now)
	}
}

func (m *Meter) interval() time.Duration {
	if _, forwarded := m.w.(ProgressForwarder); forwarded {
		return forwardInterval
	}
	if m.width() > 0 {
		return RedrawInterval
	}
	return logInterval
}

// Tick refreshes the elapsed time.
func (m *Meter) Tick() {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.now()
	interval := logInterval
	if m.step.Done <= 0 { // back off in logs when only the time changes
		interval = max(interval, m.lastDraw.Sub(m.step.Started))
	}
	if m.step.Name != "" && (m.width() > 0 || now.Sub(m.lastDraw) >= interval) {
		m.draw(now)
	}
}

// currentStep returns the name of the running step, or "".
func (m *Meter) currentStep() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.step.Name
}

// Println prints text on a separate line.
func (m *Meter) Println(text string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.finishLine()
	fmt.Fprintln(m.w, text)
}

// Warn prints a warning on a line of its own.
func (m *Meter) Warn(text string) { m.Println("warning: " + text) }

// Pause releases the screen for other output until the next report.
func (m *Meter) Pause() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.finishLine()
	m.step, m.drawn = progress.Step{}, 0
}

// Close stops the meter and leaves the final state of the last step on the screen. It is idempotent.
func (m *Meter) Close() {
	m.closeOnce.Do(func() {
		if m.stop != nil {
			close(m.stop)
			<-m.stopped
		}
	})
	m.Pause()
}

// finishLine draws the step's final state and terminates the line.
func (m *Meter) finishLine() {
	if m.onScreen || m.step.Done > m.drawn {
		m.draw(m.now())
	}
	if m.onScreen {
		fmt.Fprintln(m.w)
		m.onScreen = false
	}
}

func (m *Meter) draw(now time.Time) {
	m.lastDraw, m.drawn = now, m.step.Done
	if r, forwarded := m.w.(ProgressForwarder); forwarded {
		r.ForwardProgress(progress.Report{Step: m.step.Name, Done: m.step.Done, Total: m.step.Total})
		return
	}
	text := fmt.Sprintf("%6s  %s", progress.FormatDuration(now.Sub(m.Started)), m.step.Describe(now))
	width := m.width()
	if width == 0 {
		fmt.Fprintln(m.w, text)
		return
	}
	// A wrapped line cannot be redrawn.
	if cut := []rune(text); len(cut) >= width {
		text = string(cut[:width-1])
	}
	fmt.Fprintf(m.w, "\r\x1b[K%s", text)
	m.onScreen = true
}

// TerminalWidth returns the width of the terminal behind w, or 0 if w is not a terminal.
func TerminalWidth(w any) int {
	f, ok := w.(*os.File)
	if !ok {
		return 0
	}
	width, _, err := term.GetSize(int(f.Fd()))
	switch {
	case err != nil:
		return 0
	case width == 0: // serial consoles report no size
		return 80
	}
	return width
}
