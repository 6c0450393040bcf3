package boot

import (
	"fmt"
	"os"
	"strings"
)

// console logs the progress of a boot.
type console struct {
	screen   *os.File // nil until opened; logf then uses standard error
	kmsg     *os.File
	problems []string // messages of non-fatal errors
}

// openConsole opens the console and the kernel log. The inherited descriptors are unusable if the initramfs lacks
// /dev/console.
func (c *console) openConsole() {
	if f, err := os.OpenFile("/dev/console", os.O_WRONLY, 0); err == nil {
		c.screen = f
	}
	if f, err := os.OpenFile("/dev/kmsg", os.O_WRONLY, 0); err == nil {
		c.kmsg = f
	}
}

// addProblem logs and records a non-fatal error.
func (c *console) addProblem(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	c.logf("problem: %s", text)
	c.problems = append(c.problems, text)
}

// logf writes to the console with the uptime, and to the kernel log, for the journal, at a level that the kernel does
// not print.
func (c *console) logf(format string, args ...any) {
	text := strings.ReplaceAll(fmt.Sprintf(format, args...), "\n", "; ")
	screen := c.screen
	if screen == nil {
		screen = os.Stderr
	}
	level := 7
	if _, err := fmt.Fprintf(screen, "[muster-init %s] %s\n", uptime(), text); err != nil {
		level = 3 // the configured serial port is absent, so let the kernel print it
	}
	if c.kmsg != nil {
		fmt.Fprintf(c.kmsg, "<%d>muster-init: %.900s\n", level, text) // errors must not stop the boot
	}
}

// notify prints a message that needs a user's attention. Unlike logf, it reaches all consoles, such as a screen in
// addition to a serial port.
func (c *console) notify(text string) {
	if c.kmsg == nil {
		c.logf("%s", text)
		return
	}
	fmt.Fprintf(c.kmsg, "<4>muster-init: %.900s\n", text) // errors must not stop the boot
}

func uptime() string {
	data, err := os.ReadFile("/proc/uptime")
	if err != nil {
		return "?"
	}
	seconds, _, _ := strings.Cut(string(data), " ")
	return seconds
}
