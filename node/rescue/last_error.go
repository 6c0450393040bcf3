package rescue

import (
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/muster-edge/muster/internal/sanitize"
)

// lastErrorFile is in the run directory, which is writable even if the disk has failed.
const lastErrorFile = "agent-error"

// stableAfter is how long an agent must run before its predecessor's error no longer explains anything.
const stableAfter = 2 * time.Minute

// RecordError calls agent, and saves its error for [LastError].
func RecordError(runDir string, agent func() error) error {
	path := filepath.Join(runDir, lastErrorFile)
	forget := func() { _ = os.Remove(path) } // there is usually none
	timer := time.AfterFunc(stableAfter, forget)
	err := agent()
	timer.Stop()
	if err == nil {
		forget()
		return nil
	}
	_ = os.WriteFile(path, []byte(err.Error()), 0o600) // without Muster's OS, the directory may be missing
	return err
}

// LastError returns the error with which the agent last exited in this boot, or nil if it left none.
func LastError(runDir string) error {
	text, _ := os.ReadFile(filepath.Join(runDir, lastErrorFile)) // missing if the agent hangs or was killed
	if len(text) == 0 {
		return nil
	}
	return fmt.Errorf("%.360s", sanitize.Line(string(text)))
}
