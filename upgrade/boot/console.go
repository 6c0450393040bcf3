package boot

import (
	"fmt"
	"io"
	"os"
	"strings"
)

// console logs the progress of a boot.
type console struct {
	screen   io.Writer // nil until opened; logf then uses standard error
	kmsg     *os.File
	problems []string // messages of non-fatal errors
}

// openConsole opens the consoles and the kernel log.
func (c *console) openConsole() {
	c.screen = Consoles{}.setUp()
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

// logf writes to all consoles with the uptime, and to the kernel log, for the journal, at a level that the kernel does
// not print. Errors must not stop the boot.
func (c *console) logf(format string, args ...any) {
	text := strings.ReplaceAll(fmt.Sprintf(format, args...), "\n", "; ")
	screen := c.screen
	if screen == nil {
		screen = os.Stderr
	}
	fmt.Fprintf(screen, "[muster-init %s] %s\n", uptime(), text)
	if c.kmsg != nil {
		fmt.Fprintf(c.kmsg, "<7>muster-init: %.900s\n", text)
	}
}

func uptime() string {
	data, err := os.ReadFile("/proc/uptime")
	if err != nil {
		return "?"
	}
	seconds, _, _ := strings.Cut(string(data), " ")
	return seconds
}
