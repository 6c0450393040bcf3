package cmdutil

import (
	"bytes"
	"context"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/progress"
)

// newTestMeter returns a meter with a fake clock.
func newTestMeter(width int) (*Meter, *bytes.Buffer, func(time.Duration)) {
	var out bytes.Buffer
	now := time.Unix(1000, 0)
	return NewMeter(&out, func() int { return width }, func() time.Time {
		return now
	}), &out, func(d time.Duration) { now = now.Add(d) }
}

func TestMeter_LogsEachStepAndPeriodically(t *testing.T) {
	m, out, pass := newTestMeter(0)
	m.Report("inspect dir:x", 0, 0)
	pass(time.Second)
	for i := range 13 {
		m.Report("pull", int64(i)<<20, 12<<20)
		pass(time.Second)
	}
	m.Report("read back", 0, 12<<20)
	pass(6 * time.Second)
	m.Tick() // updates even without a new report
	m.Close()
	require.Equal(t, `    0s  inspect dir:x
    1s  pull
    6s  pull  5.0 MiB of 12.0 MiB, 41%, 1.0 MiB/s, 7s left
   11s  pull  10.0 MiB of 12.0 MiB, 83%, 1.0 MiB/s, 2s left
   14s  pull  12.0 MiB of 12.0 MiB, 100%, 945.2 KiB/s
   14s  read back
   20s  read back
`, out.String())
}

func TestMeter_RedrawsOneLineOnTerminal(t *testing.T) {
	m, out, pass := newTestMeter(50)
	m.Report("unpack", 0, 4<<30)
	pass(10 * time.Millisecond)
	m.Report("unpack", 1<<20, 4<<30) // too soon for a redraw
	pass(2 * time.Second)
	m.Report("unpack", 1<<30, 4<<30)
	m.Report("check", 0, 0)
	m.Close()
	require.Equal(t, 2, strings.Count(out.String(), "\n"), "%q", out)
	for _, line := range strings.FieldsFunc(out.String(), func(r rune) bool { return r == '\n' || r == '\r' }) {
		require.Less(t, len([]rune(strings.TrimPrefix(line, "\x1b[K"))), 50, "a wrapped line cannot be redrawn")
	}
	require.Contains(t, out.String(), "\r\x1b[K    2s  unpack  1.00 GiB of 4.00 GiB, 25%, 509.5")
}

func TestMeter_ExcludesResumedBytesFromRate(t *testing.T) {
	m, out, pass := newTestMeter(0)
	m.Report("pull", 100<<20, 200<<20)
	pass(10 * time.Second)
	m.Report("pull", 110<<20, 200<<20)
	m.Close()
	require.Contains(t, out.String(), "110.0 MiB of 200.0 MiB, 55%, 1.0 MiB/s, 1m30s left")
}

func TestMeter_OmitsETAWhenStalled(t *testing.T) {
	m, out, pass := newTestMeter(0)
	m.Report("pull", 0, 200<<20)
	pass(time.Second)
	m.Report("pull", 10<<20, 200<<20)
	pass(20 * time.Second)
	m.Tick()
	require.Contains(t, out.String(), "   21s  pull  10.0 MiB of 200.0 MiB, 5%, stalled for 20s\n")
}

func TestMeter_AcknowledgesInterruptImmediately(t *testing.T) {
	StartMeter(t.Context(), io.Discard).Close() // os/signal must not be initialized inside the bubble
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		var out bytes.Buffer
		m := StartMeter(ctx, &out)
		m.Report("unpack", 0, 0)
		time.Sleep(7 * time.Second) // virtual
		cancel()
		synctest.Wait()
		m.Close()
		m.Close()
		require.Equal(t, "    0s  unpack\n    5s  unpack\ninterrupted; cleaning up…\n", out.String())
	})
}

func TestProgressFormat_IsHumanReadable(t *testing.T) {
	for d, want := range map[time.Duration]string{
		0: "0s", 59 * time.Second: "59s", 61 * time.Second: "1m01s", 2*time.Hour + 5*time.Minute: "2h05m",
	} {
		require.Equal(t, want, progress.FormatDuration(d))
	}
	for n, want := range map[int64]string{0: "0.0 MiB", 1536: "1.5 KiB", 3 << 20: "3.0 MiB", 12 << 30: "12.00 GiB"} {
		require.Equal(t, want, progress.FormatBytes(n))
	}
}
