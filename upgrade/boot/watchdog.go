package boot

import (
	"context"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// watchdogTimeout is the time limit in seconds for each step, and for PID 1 to open the watchdog.
const watchdogTimeout = 60

// watchdog resets the machine unless it is pinged. A nil watchdog does nothing.
type watchdog struct {
	file  *os.File
	pings atomic.Int64
}

func openWatchdog(modules moduleLoader, logf func(string, ...any)) *watchdog {
	const device = "/dev/watchdog"
	if _, err := os.Stat(device); err != nil {
		if err := modules.load("/modules/" + softdog + ".ko"); err != nil {
			logf("no watchdog: %v", err)
			return nil
		}
	}
	f, err := os.OpenFile(device, os.O_WRONLY, 0) // os.File closes on exec
	if err != nil {
		logf("no watchdog: %v", err)
		return nil
	}
	w := &watchdog{file: f}
	if err := unix.IoctlSetPointerInt(int(f.Fd()), unix.WDIOC_SETTIMEOUT, watchdogTimeout); err != nil {
		logf("watchdog: set timeout: %v", err) // its default applies
	}
	info, err := unix.IoctlGetWatchdogInfo(int(f.Fd()))
	switch {
	case err != nil:
		logf("watchdog: %v", err)
	case info.Options&unix.WDIOF_MAGICCLOSE == 0:
		// Closing the device stops this watchdog. Keeping it open across exec is no alternative, because PID 1 could
		// then not open it.
		logf("watchdog: armed, but the device will stop when control passes to the image's init")
	default:
		logf("watchdog: armed %s", unix.ByteSliceToString(info.Identity[:]))
	}
	w.ping()
	return w
}

func (w *watchdog) ping() {
	if w == nil {
		return
	}
	// Ignore errors. If pings keep failing, the watchdog resets the machine, as intended.
	_ = unix.IoctlWatchdogKeepalive(int(w.file.Fd()))
	w.pings.Add(1)
}

// keepAlive pings the watchdog while fn runs, for at most limit.
func (w *watchdog) keepAlive(limit time.Duration, fn func() error) error {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	done := make(chan struct{})
	defer func() {
		cancel()
		<-done
	}()
	go func() {
		defer close(done)
		tick := time.NewTicker(time.Second)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
				w.ping()
			}
		}
	}()
	return fn()
}

// release closes the device without the magic 'V', so a watchdog with magic close keeps running until PID 1 opens it.
func (w *watchdog) release() {
	if w == nil {
		return
	}
	w.ping()
	w.file.Close()
}

// disarm stops the watchdog, for a PID 1 that would not ping it.
func (w *watchdog) disarm() error {
	if w == nil {
		return nil
	}
	if _, err := w.file.WriteString("V"); err != nil {
		return err
	}
	return w.file.Close()
}
