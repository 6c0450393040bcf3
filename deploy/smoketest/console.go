package smoketest

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/sanitize"
)

// Report summarizes a machine's console output.
type Report struct {
	GoodReason  string    // the agent's reason for marking the image good; empty if it has not
	Phase       api.Phase // the agent's last phase
	FailedUnits []string  // systemd's messages about failed services and devices
	Tail        []string  // the last console lines
}

// Human-readable boot stages. Once the agent logs, its messages are used instead.
const (
	stageFirmware  = "starting the firmware"
	stageLoader    = "loading the kernel"
	stageKernel    = "starting the kernel"
	stageInitramfs = "setting up the root file system (muster-init)"
	stageSystemd   = "starting services (systemd)"
)

var stageHealthy = condition.NodeHealthy.New().String()

const (
	maxTailLines   = 40
	maxFailedUnits = 5
	// maxAgentRestarts is the number of restarts after which the agent is considered dead. The node's own health check
	// uses the same limit.
	maxAgentRestarts = 10
)

// console parses a machine's console output line by line.
type console struct {
	Report
	standalone    bool              // the node must also be healthy in its role
	onLine        func(line string) // may be nil
	stage         string            // current boot stage
	kernelStarted bool              // the kernel has produced output
	failure       string            // why the image failed; empty if it can still pass
	lastError     string            // the agent's last error
	agentOutput   string            // the last non-log output of the agent or another muster command
	loaderError   string            // GRUB's last error
	// initramfsError is why the kernel unpacked only part of the initramfs. Linux continues, and later panics because
	// files are missing.
	initramfsError string
}

// isGood reports whether all checks have passed.
func (c *console) isGood() bool {
	return c.GoodReason != "" && (!c.standalone || c.Phase == api.PhaseRunning)
}

// isDone reports whether the image has passed or failed.
func (c *console) isDone() bool { return c.failure != "" || c.isGood() }

// describeProgress describes the current stage and any errors so far.
func (c *console) describeProgress() string {
	text := "last stage: " + strings.TrimSuffix(c.stage, ".")
	for _, more := range append([]string{c.lastError}, c.FailedUnits...) {
		if more != "" {
			text += "; " + more
		}
	}
	return text
}

// ansiEscapeRE matches ANSI escape sequences.
var ansiEscapeRE = regexp.MustCompile("\x1b(\\[[0-?]*[ -/]*[@-~]|[^\\[])")

// matchers interpret console lines, and the first match wins. The kernel, GRUB and systemd messages have been stable
// for more than ten years.
var matchers = []struct {
	pattern *regexp.Regexp
	apply   func(c *console, match []string)
}{
	{regexp.MustCompile(`^error: (.+)`), func(c *console, match []string) { c.loaderError = match[1] }},
	{regexp.MustCompile(`MUSTER-GRUB skip \w+ (\w+)`), func(c *console, match []string) {
		c.failure = fmt.Sprintf("the boot loader cannot boot the image (%s): %s", match[1], c.loaderError)
	}},
	{regexp.MustCompile(`MUSTER-GRUB boot `), func(c *console, _ []string) { c.stage = stageLoader }},
	{regexp.MustCompile(`\] Linux version `), func(c *console, _ []string) { c.stage, c.kernelStarted = stageKernel, true }},
	{regexp.MustCompile(`\] (Initramfs unpacking failed: (.+))`), func(c *console, match []string) {
		c.FailedUnits, c.initramfsError = append(c.FailedUnits, match[1]), match[2]
	}},
	{regexp.MustCompile(`Kernel panic - not syncing: (.+)`), func(c *console, match []string) {
		c.failure = "the kernel panicked: " + match[1]
		switch c.initramfsError {
		case "":
		case "write error":
			c.failure = fmt.Sprintf("the unpacked initramfs needs more than half of the VM's "+
				"%d MiB of memory", memoryMiB)
		default:
			c.failure = "the kernel cannot unpack the initramfs: " + c.initramfsError
		}
	}},
	{regexp.MustCompile(`\[muster-init [0-9.?]+\] FATAL (.+)`), func(c *console, match []string) {
		c.failure = "muster-init: " + match[1]
	}},
	{regexp.MustCompile(`\[muster-init `), func(c *console, _ []string) { c.stage = stageInitramfs }},
	// An emergency shell, including those of other initramfs implementations.
	{
		regexp.MustCompile(`(You are in|Entering) emergency mode|Reached target emergency|Dropping to a shell`),
		func(c *console, _ []string) {
			c.failure = "the boot dropped to an emergency shell; " + c.describeProgress()
		},
	},
	{regexp.MustCompile(`systemd\[1\]: (.+)`), func(c *console, match []string) { c.readSystemd(match[1]) }},
	{regexp.MustCompile(`muster\[\d+\]: (.+)`), func(c *console, match []string) { c.readMuster(match[1]) }},
}

var (
	unitFailedRE = regexp.MustCompile(
		`^(Failed to start|Failed to mount|Dependency failed for|Timed out waiting for device) .+`)
	unitStartedRE = regexp.MustCompile(`^(Started|Finished|Mounted|Found device) (.+)`)
	// Exit code 2 means an invalid configuration, after which systemd does not restart the agent.
	agentExitedRE = regexp.MustCompile(`^muster\.service: (?:Scheduled restart job, restart counter is at (\d+)|` +
		`Main process exited, code=exited, status=2/|Start request repeated too quickly)`)
	logLineRE = regexp.MustCompile(`^time=\S+ level=\S+ msg=` + logValuePattern)
)

// logValuePattern matches a value in log/slog's text format.
const logValuePattern = `("(?:[^"\\]|\\.)*"|\S*)`

// read processes one console line.
func (c *console) read(line string) {
	line = strings.TrimSpace(sanitize.Line(ansiEscapeRE.ReplaceAllString(line, "")))
	if line == "" {
		return
	}
	if c.onLine != nil {
		c.onLine(line)
	}
	if c.Tail = append(c.Tail, line); len(c.Tail) > maxTailLines {
		c.Tail = slices.Delete(c.Tail, 0, 1)
	}
	if c.isDone() {
		return
	}
	for _, m := range matchers {
		if match := m.pattern.FindStringSubmatch(line); match != nil {
			m.apply(c, match)
			return
		}
	}
}

func (c *console) readSystemd(msg string) {
	if c.stage == stageInitramfs || c.stage == stageKernel {
		c.stage = stageSystemd
	}
	if unitFailedRE.MatchString(msg) && len(c.FailedUnits) < maxFailedUnits && !slices.Contains(c.FailedUnits, msg) {
		c.FailedUnits = append(c.FailedUnits, msg)
	}
	if match := unitStartedRE.FindStringSubmatch(msg); match != nil { // a retry succeeded
		c.FailedUnits = slices.DeleteFunc(c.FailedUnits, func(broken string) bool { return strings.HasSuffix(broken, " "+match[2]) })
	}
	if strings.HasPrefix(msg, "Freezing execution") {
		c.failure = "systemd froze; " + c.describeProgress()
	}
	if match := agentExitedRE.FindStringSubmatch(msg); match != nil {
		if n, _ := strconv.Atoi(match[1]); match[1] == "" || n >= maxAgentRestarts {
			c.failure = "the agent is not running: " + cmp.Or(c.agentOutput, "it exits immediately with no output")
		}
	}
}

// readMuster processes a line of the agent's log, or an error from a muster command.
func (c *console) readMuster(msg string) {
	code, reason := condition.Code(logValue(msg, "code")), logValue(msg, "reason")
	match := logLineRE.FindStringSubmatch(msg)
	if match == nil {
		// `muster internal assess` reports a dead agent. On a slow machine, the agent may only be late.
		if code == condition.AgentUnresponsive || code == condition.AgentCrashLooping {
			c.lastError = reason
		} else {
			c.agentOutput = strings.TrimPrefix(msg, "muster: ")
		}
		return
	}
	switch message := unquote(match[1]); {
	case code == condition.ImagePassed:
		c.GoodReason = reason
	case code == condition.ImageOnTrial:
		c.stage = reason
	case code == condition.ImageFailed || code == condition.ImageFailedWithoutFallback:
		c.failure = reason
	case message == "reconcile failed":
		c.lastError = logValue(msg, "error")
	case message == "phase":
		c.Phase = api.Phase(logValue(msg, "phase"))
		c.stage = reason
		if reason == "" {
			c.stage = c.Phase.Condition().String()
		}
		c.lastError = ""
		switch c.Phase {
		case api.PhaseBlocked:
			c.failure = c.stage
		case api.PhaseRunning:
			c.stage = stageHealthy
		}
	}
	if c.isGood() && c.Phase == api.PhaseRunning { // more informative than the reason logged before the node had a role
		c.GoodReason = stageHealthy
	}
}

// logValue returns the value of key in a log/slog line, or "".
func logValue(line, key string) string {
	match := regexp.MustCompile(` ` + key + `=` + logValuePattern).FindStringSubmatch(line)
	if match == nil {
		return ""
	}
	return unquote(match[1])
}

func unquote(text string) string {
	if plain, err := strconv.Unquote(text); err == nil {
		return sanitize.Line(plain)
	}
	return text
}
