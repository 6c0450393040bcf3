package cmdutil

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/progress"
	"github.com/muster-edge/muster/upgrade/image"
)

const (
	// A person watches a terminal; a log keeps every line.
	RedrawInterval = 200 * time.Millisecond
	logInterval    = 5 * time.Second
	// forwardInterval is for whom another process shows.
	forwardInterval = time.Second
)

// Meter shows how far long work is: one line that is rewritten on a terminal, else a line when a step begins and every
// few seconds. It moves while nothing is reported, too, so that slow and dead can be told apart.
type Meter struct {
	w     io.Writer
	width func() int // columns of the terminal; 0: it is none
	now   func() time.Time

	mu       sync.Mutex
	Started  time.Time // elapsed time counts from here
	step     progress.Step
	lastDraw time.Time
	drawn    int64 // done, when it was last shown
	onScreen bool  // a line without its end

	closeOnce sync.Once
	stop      chan struct{}
	stopped   chan struct{}
}

// A ProgressForwarder is a writer whose progress another process displays. A meter passes it values instead of text.
type ProgressForwarder interface {
	ForwardProgress(image.Progress)
}

// StartMeter shows progress on w until close. When ctx ends it says that what was begun is taken back. Whoever reads
// that may be gone by then: from here on it ends no program.
func StartMeter(ctx context.Context, w io.Writer) *Meter {
	signal.Notify(make(chan os.Signal, 1), unix.SIGPIPE)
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
				m.Println("interrupted; taking back what was begun…")
			}
		case <-tick.C:
			m.Tick()
		}
	}
}

// deploySteps are the steps of package deploy for people.
var deploySteps = map[string]string{
	"oem": "make COS_OEM", "slots": "make COS_STATE", "active": "copy the system", "passive": "copy active to passive",
	"recovery": "copy active to recovery", "persistent": "make COS_PERSISTENT", "esp": "make COS_GRUB",
	"medium": "write the medium", "table": "write the partition table", "boot sector": "write the boot sector",
}

// ShowProgress takes the progress of packages image, upgrade and deploy.
func (m *Meter) ShowProgress(p image.Progress) {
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

// Tick shows that time goes by.
func (m *Meter) Tick() {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.now()
	interval := logInterval
	if m.step.Done <= 0 { // ever more seldom, for a log: there is nothing new but the time
		interval = max(interval, m.lastDraw.Sub(m.step.Started))
	}
	if m.step.Name != "" && (m.width() > 0 || now.Sub(m.lastDraw) >= interval) {
		m.draw(now)
	}
}

// currentStep is the step that goes on; empty: none.
func (m *Meter) currentStep() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.step.Name
}

// Println prints a line of its own.
func (m *Meter) Println(text string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.finishLine()
	fmt.Fprintln(m.w, text)
}

// Warn prints a warning on a line of its own.
func (m *Meter) Warn(text string) { m.Println("warning: " + text) }

// Pause leaves the screen to others until the next report.
func (m *Meter) Pause() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.finishLine()
	m.step, m.drawn = progress.Step{}, 0
}

// Close leaves the last step on the screen as it ended. Closing twice does nothing.
func (m *Meter) Close() {
	m.closeOnce.Do(func() {
		if m.stop != nil {
			close(m.stop)
			<-m.stopped
		}
	})
	m.Pause()
}

// finishLine shows how the step ended.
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
		r.ForwardProgress(image.Progress{Step: m.step.Name, Done: m.step.Done, Total: m.step.Total})
		return
	}
	text := fmt.Sprintf("%6s  %s", progress.FormatDuration(now.Sub(m.Started)), m.step.Describe(now))
	width := m.width()
	if width == 0 {
		fmt.Fprintln(m.w, text)
		return
	}
	// A line that wraps cannot be rewritten.
	if cut := []rune(text); len(cut) >= width {
		text = string(cut[:width-1])
	}
	fmt.Fprintf(m.w, "\r\x1b[K%s", text)
	m.onScreen = true
}

// TerminalWidth is how wide the terminal behind w is; 0: there is none.
func TerminalWidth(w any) int {
	f, ok := w.(*os.File)
	if !ok {
		return 0
	}
	size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ)
	switch {
	case err != nil:
		return 0
	case size.Col == 0: // a serial console does not know
		return 80
	}
	return int(size.Col)
}
