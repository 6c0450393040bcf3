package rescue

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"time"

	"github.com/muster-edge/muster/internal/sanitize"
)

// lastErrorFile is in the run directory, which is writable even if the disk has failed.
const lastErrorFile = "agent-error"

// stableAfter is how long an agent must run before its predecessor's error no longer explains anything.
const stableAfter = 2 * time.Minute

// RecordError calls agent, and saves its error or the process's crash for [LastError].
func RecordError(runDir string, agent func() error) error {
	// The previous error stays readable while this agent starts. The next one overwrites its beginning.
	file, err := os.OpenFile(filepath.Join(runDir, lastErrorFile), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil { // without Muster's OS, the directory may be missing
		return agent()
	}
	defer file.Close()
	// Failures to write are ignored, because the journal has the same text.
	_ = debug.SetCrashOutput(file, debug.CrashOptions{})
	forget := func() { _ = file.Truncate(0) }
	timer := time.AfterFunc(stableAfter, forget)
	err = agent()
	timer.Stop()
	forget()
	if err != nil {
		_, _ = file.WriteString(sanitize.Line(err.Error()))
	}
	return err
}

// LastError returns the error with which the agent last exited in this boot, or nil if it left none.
func LastError(runDir string) error {
	text, _ := os.ReadFile(filepath.Join(runDir, lastErrorFile)) // empty if the agent hangs or was killed
	line, _, _ := strings.Cut(strings.TrimSpace(string(text)), "\n")
	if line == "" {
		return nil
	}
	return fmt.Errorf("%.360s", sanitize.Line(line))
}
