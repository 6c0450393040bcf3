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

	"github.com/muster-edge/muster/upgrade/image"
)

const (
	// A person watches a terminal; a log keeps every line.
	RedrawEvery = 200 * time.Millisecond
	lineEvery   = 5 * time.Second
	// relayEvery is for whom another process shows.
	relayEvery = time.Second
	// rateAfter is how long a step must go on before its rate says anything.
	rateAfter = time.Second
	// stalledAfter is how long nothing may come before that is said in place of a rate.
	stalledAfter = 15 * time.Second
)

// Meter shows how far long work is: one line that is rewritten on a terminal, else a line when a step begins and every
// few seconds. It moves while nothing is reported, too, so that slow and dead can be told apart.
type Meter struct {
	w     io.Writer
	width func() int // columns of the terminal; 0: it is none
	now   func() time.Time

	mu       sync.Mutex
	Started  time.Time // elapsed time counts from here
	step     string
	entered  time.Time // when the step began
	from     int64     // bytes that the step had when it began: an earlier run's
	done     int64
	moved    time.Time // when done last grew
	total    int64
	shown    time.Time
	drawn    int64 // done, when it was last shown
	onScreen bool  // a line without its end

	closing sync.Once
	stop    chan struct{}
	gone    chan struct{}
}

// A ProgressForwarder is a writer whose progress another process displays. A meter passes it values instead of text.
type ProgressForwarder interface {
	ForwardProgress(image.Progress)
}

// StartMeter shows progress on w until close. When ctx ends it says that what was begun is taken back. Whoever reads
// that may be gone by then: from here on it ends no program.
func StartMeter(ctx context.Context, w io.Writer) *Meter {
	signal.Notify(make(chan os.Signal, 1), unix.SIGPIPE)
	m := NewMeter(w, func() int { return Columns(w) }, time.Now)
	m.stop, m.gone = make(chan struct{}), make(chan struct{})
	go m.run(ctx)
	return m
}

// NewMeter returns a meter that the caller drives with [Meter.Tick]. width returns 0 if w is not a terminal.
func NewMeter(w io.Writer, width func() int, now func() time.Time) *Meter {
	return &Meter{w: w, width: width, now: now, Started: now()}
}

func (m *Meter) run(ctx context.Context) {
	defer close(m.gone)
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	interrupted := ctx.Done()
	for {
		select {
		case <-m.stop:
			return
		case <-interrupted:
			interrupted = nil
			if m.at() != "" {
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
	if step != m.step {
		if m.step != "" {
			m.end()
		}
		m.step, m.entered, m.from, m.shown = step, now, done, time.Time{}
		m.done, m.drawn, m.moved = 0, 0, now
	}
	if done != m.done {
		m.moved = now
	}
	m.done, m.total = done, total
	if now.Sub(m.shown) >= m.every() {
		m.draw(now)
	}
}

func (m *Meter) every() time.Duration {
	if _, relayed := m.w.(ProgressForwarder); relayed {
		return relayEvery
	}
	if m.width() > 0 {
		return RedrawEvery
	}
	return lineEvery
}

// Tick shows that time goes by.
func (m *Meter) Tick() {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.now()
	every := lineEvery
	if m.done <= 0 { // ever more seldom, for a log: there is nothing new but the time
		every = max(every, m.shown.Sub(m.entered))
	}
	if m.step != "" && (m.width() > 0 || now.Sub(m.shown) >= every) {
		m.draw(now)
	}
}

// at is the step that goes on; empty: none.
func (m *Meter) at() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.step
}

// Println prints a line of its own.
func (m *Meter) Println(text string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.end()
	fmt.Fprintln(m.w, text)
}

// Pause leaves the screen to others until the next report.
func (m *Meter) Pause() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.end()
	m.step, m.done, m.drawn = "", 0, 0
}

// Close leaves the last step on the screen as it ended. Closing twice does nothing.
func (m *Meter) Close() {
	m.closing.Do(func() {
		if m.stop != nil {
			close(m.stop)
			<-m.gone
		}
	})
	m.Pause()
}

// end shows how the step ended.
func (m *Meter) end() {
	if m.onScreen || m.done > m.drawn {
		m.draw(m.now())
	}
	if m.onScreen {
		fmt.Fprintln(m.w)
		m.onScreen = false
	}
}

func (m *Meter) draw(now time.Time) {
	m.shown, m.drawn = now, m.done
	if r, relayed := m.w.(ProgressForwarder); relayed {
		r.ForwardProgress(image.Progress{Step: m.step, Done: m.done, Total: m.total})
		return
	}
	text := m.line(now)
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

// line is "  12s  unpack  120 of 480 MiB, 25%, 40.0 MiB/s, 9s left".
func (m *Meter) line(now time.Time) string {
	text := fmt.Sprintf("%6s  %s", Span(now.Sub(m.Started)), m.step)
	if m.done <= 0 { // some steps have no end that is known before it is there
		return text
	}
	if m.total <= 0 {
		return text + "  " + BytesText(m.done)
	}
	text += fmt.Sprintf("  %s of %s, %d%%", BytesText(m.done), BytesText(m.total), min(100, m.done*100/m.total))
	if still := now.Sub(m.moved); still >= stalledAfter && m.done < m.total {
		return text + ", nothing for " + Span(still)
	}
	took, brought := now.Sub(m.entered), m.done-m.from
	if took < rateAfter || brought <= 0 {
		return text
	}
	rate := float64(brought) / took.Seconds()
	text += fmt.Sprintf(", %s/s", BytesText(int64(rate)))
	if left := m.total - m.done; left > 0 {
		text += fmt.Sprintf(", %s left", Span(time.Duration(float64(left)/rate*float64(time.Second))))
	}
	return text
}

// Span is a duration as people read it while they wait.
func Span(d time.Duration) string {
	switch d = d.Round(time.Second); {
	case d < time.Minute:
		return fmt.Sprintf("%ds", d/time.Second)
	case d < time.Hour:
		return fmt.Sprintf("%dm%02ds", d/time.Minute, d%time.Minute/time.Second)
	}
	return fmt.Sprintf("%dh%02dm", d/time.Hour, d%time.Hour/time.Minute)
}

// Columns is how wide the terminal behind w is; 0: there is none.
func Columns(w any) int {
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

// BytesText is a number of bytes as people read it.
func BytesText(n int64) string {
	switch {
	case n >= 1<<30:
		return fmt.Sprintf("%.2f GiB", float64(n)/(1<<30))
	case n >= 1<<20 || n == 0:
		return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20))
	}
	return fmt.Sprintf("%.1f KiB", float64(n)/(1<<10))
}
