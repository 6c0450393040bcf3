package boot

import (
	"fmt"
	"os"
	"strings"
)

// console is where a boot says what it does.
type console struct {
	screen   *os.File // nil until it is open: standard error
	kmsg     *os.File
	problems []string // what went wrong without ending the boot, in sentences
}

// openConsole replaces what the kernel gave: /dev/console of the initramfs may be missing.
func (c *console) openConsole() {
	if f, err := os.OpenFile("/dev/console", os.O_WRONLY, 0); err == nil {
		c.screen = f
	}
	if f, err := os.OpenFile("/dev/kmsg", os.O_WRONLY, 0); err == nil {
		c.kmsg = f
	}
}

// addProblem notes what went wrong without ending the boot.
func (c *console) addProblem(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	c.logf("problem: %s", text)
	c.problems = append(c.problems, text)
}

// logf writes to the console with the uptime, and to the kernel's log at a level that is not printed
// again, for the journal.
func (c *console) logf(format string, args ...any) {
	text := strings.ReplaceAll(fmt.Sprintf(format, args...), "\n", "; ")
	screen := c.screen
	if screen == nil {
		screen = os.Stderr
	}
	level := 7
	if _, err := fmt.Fprintf(screen, "[muster-init %s] %s\n", uptime(), text); err != nil {
		level = 3 // a machine without the serial port that it is told to speak on: the kernel prints it on the screen
	}
	if c.kmsg != nil {
		fmt.Fprintf(c.kmsg, "<%d>muster-init: %.900s\n", level, text) // a console that is gone must not stop the boot
	}
}

// notify is for a person whom the machine waits for: it also shows on the consoles that logf does not write to, as a screen
// beside a serial line.
func (c *console) notify(text string) {
	if c.kmsg == nil {
		c.logf("%s", text)
		return
	}
	fmt.Fprintf(c.kmsg, "<4>muster-init: %.900s\n", text) // as above
}

func uptime() string {
	data, err := os.ReadFile("/proc/uptime")
	if err != nil {
		return "?"
	}
	seconds, _, _ := strings.Cut(string(data), " ")
	return seconds
}
