package smoketest

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/sanitize"
)

// Report is what a machine said on its console.
type Report struct {
	Good   string    // why the image is good, in the agent's words; empty: it did not say so
	Phase  api.Phase // the agent's last one
	Broken []string  // services and devices that systemd went without, in its words
	Last   []string  // lines of the console
}

// How far a machine is, in words for people. Once the agent speaks it is in the agent's.
const (
	atFirmware  = "the firmware starts"
	atLoader    = "the boot loader starts the kernel"
	atKernel    = "the kernel starts"
	atInitramfs = "muster-init makes the root file system"
	atSystemd   = "systemd starts the services"
	healthy     = "the node is healthy in its role"
)

const (
	maxLast   = 40
	maxBroken = 5
	// manyEnds is how often the agent may end. The machine's own judge takes as many for a dead one.
	manyEnds = 10
)

// console reads what a machine prints, a line at a time.
type console struct {
	Report
	alone   bool              // it has to be healthy in its role, too
	told    func(line string) // may be nil
	at      string            // how far the machine is
	kernel  bool              // the kernel has spoken
	failed  string            // why the image will not be good; empty: it may be
	trouble string            // what the agent could not do last
	agent   string            // what the agent, or another command of muster's, said last beside its log
	loader  string            // what GRUB complained of last
	// initramfs is why the kernel unpacked only a part of it. Linux goes on, and panics for want of what is missing.
	initramfs string
}

// good tells whether all was proved.
func (c *console) good() bool { return c.Good != "" && (!c.alone || c.Phase == api.PhaseRunning) }

// over tells whether there is nothing more to wait for.
func (c *console) over() bool { return c.failed != "" || c.good() }

// standing is how far the machine is, and what it went without on the way.
func (c *console) standing() string {
	text := "it was here: " + c.at
	for _, more := range append([]string{c.trouble}, c.Broken...) {
		if more != "" {
			text += "; " + more
		}
	}
	return text
}

// control are sequences that move the cursor or change colours.
var control = regexp.MustCompile("\x1b(\\[[0-?]*[ -/]*[@-~]|[^\\[])")

// meanings say what comes of a line; the first that fits counts. Kernel, GRUB and systemd have had these words for more
// than ten years.
var meanings = []struct {
	says  *regexp.Regexp
	means func(c *console, found []string)
}{
	{regexp.MustCompile(`^error: (.+)`), func(c *console, found []string) { c.loader = found[1] }},
	{regexp.MustCompile(`MUSTER-GRUB pass over \w+ (\w+)`), func(c *console, found []string) {
		c.failed = fmt.Sprintf("the boot loader cannot start the image (%s): %s", found[1], c.loader)
	}},
	{regexp.MustCompile(`MUSTER-GRUB boot `), func(c *console, _ []string) { c.at = atLoader }},
	{regexp.MustCompile(`\] Linux version `), func(c *console, _ []string) { c.at, c.kernel = atKernel, true }},
	{regexp.MustCompile(`\] (Initramfs unpacking failed: (.+))`), func(c *console, found []string) {
		c.Broken, c.initramfs = append(c.Broken, found[1]), found[2]
	}},
	{regexp.MustCompile(`Kernel panic - not syncing: (.+)`), func(c *console, found []string) {
		c.failed = "the kernel panicked: " + found[1]
		switch c.initramfs {
		case "":
		case "write error":
			c.failed = fmt.Sprintf("the initramfs takes more than half of the machine's %d MiB of memory once it is unpacked", memoryMiB)
		default:
			c.failed = "the kernel cannot unpack the initramfs: " + c.initramfs
		}
	}},
	{regexp.MustCompile(`\[muster-init [0-9.?]+\] FATAL (.+)`), func(c *console, found []string) {
		c.failed = "muster-init: " + found[1]
	}},
	{regexp.MustCompile(`\[muster-init `), func(c *console, _ []string) { c.at = atInitramfs }},
	// A shell for the person at the console, which other initramfs have, too.
	{
		regexp.MustCompile(`(You are in|Entering) emergency mode|Reached target emergency|Dropping to a shell`),
		func(c *console, _ []string) { c.failed = "it waits in an emergency shell; " + c.standing() },
	},
	{regexp.MustCompile(`systemd\[1\]: (.+)`), func(c *console, found []string) { c.readSystemd(found[1]) }},
	{regexp.MustCompile(`muster\[\d+\]: (.+)`), func(c *console, found []string) { c.readMuster(found[1]) }},
}

var (
	missed = regexp.MustCompile(
		`^(Failed to start|Failed to mount|Dependency failed for|Timed out waiting for device) .+`)
	began = regexp.MustCompile(`^(Started|Finished|Mounted|Found device) (.+)`)
	// Exit code 2 is a configuration that is wrong: systemd does not start the agent again.
	agentEnded = regexp.MustCompile(`^muster\.service: (?:Scheduled restart job, restart counter is at (\d+)|` +
		`Main process exited, code=exited, status=2/|Start request repeated too quickly)`)
	logged = regexp.MustCompile(`^time=\S+ level=\S+ msg=` + quoted)
)

// quoted is a value in the text of log/slog.
const quoted = `("(?:[^"\\]|\\.)*"|\S*)`

// read takes the next line.
func (c *console) read(line string) {
	line = strings.TrimSpace(sanitize.Line(control.ReplaceAllString(line, "")))
	if line == "" {
		return
	}
	if c.told != nil {
		c.told(line)
	}
	if c.Last = append(c.Last, line); len(c.Last) > maxLast {
		c.Last = slices.Delete(c.Last, 0, 1)
	}
	if c.over() {
		return
	}
	for _, m := range meanings {
		if found := m.says.FindStringSubmatch(line); found != nil {
			m.means(c, found)
			return
		}
	}
}

func (c *console) readSystemd(said string) {
	if c.at == atInitramfs || c.at == atKernel {
		c.at = atSystemd
	}
	if missed.MatchString(said) && len(c.Broken) < maxBroken && !slices.Contains(c.Broken, said) {
		c.Broken = append(c.Broken, said)
	}
	if found := began.FindStringSubmatch(said); found != nil { // it was tried again
		c.Broken = slices.DeleteFunc(c.Broken, func(broken string) bool { return strings.HasSuffix(broken, " "+found[2]) })
	}
	if strings.HasPrefix(said, "Freezing execution") {
		c.failed = "systemd gave up; " + c.standing()
	}
	if found := agentEnded.FindStringSubmatch(said); found != nil {
		if n, _ := strconv.Atoi(found[1]); found[1] == "" || n >= manyEnds {
			c.failed = "the agent does not run: " + cmp.Or(c.agent, "it ends at once and says nothing")
		}
	}
}

// readMuster takes a line of the agent's log, or what a command of muster's complained.
func (c *console) readMuster(said string) {
	found := logged.FindStringSubmatch(said)
	if found == nil {
		said = strings.TrimPrefix(said, "muster: ")
		// `muster health` says so in the place of a dead agent. One on a slow machine may be late, and still come.
		if reason, is := strings.CutPrefix(said, api.LogBad+": "); is {
			c.trouble = reason
		} else {
			c.agent = said
		}
		return
	}
	reason := value(said, "reason")
	switch message := unquote(found[1]); {
	case message == api.LogGood:
		c.Good = reason
	case message == api.LogOnTrial:
		c.at = reason
	case strings.HasPrefix(message, api.LogBad):
		c.failed = reason
	case message == "reconcile failed":
		c.trouble = value(said, "error")
	case message == "phase":
		c.Phase = api.Phase(value(said, "phase"))
		c.at = reason
		if reason == "" {
			c.at = api.PhaseWords[c.Phase]
		}
		c.trouble = ""
		switch c.Phase {
		case api.PhaseBlocked:
			c.failed = c.at
		case api.PhaseRunning:
			c.at = healthy
		}
	}
	if c.good() && c.Phase == api.PhaseRunning { // more than the agent says before its site gave it a role
		c.Good = healthy
	}
}

// value returns what a line of log/slog has under a key; empty: nothing.
func value(line, key string) string {
	found := regexp.MustCompile(` ` + key + `=` + quoted).FindStringSubmatch(line)
	if found == nil {
		return ""
	}
	return unquote(found[1])
}

func unquote(text string) string {
	if plain, err := strconv.Unquote(text); err == nil {
		return sanitize.Line(plain)
	}
	return text
}
