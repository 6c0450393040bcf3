package steps

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/internal/durable"
)

// The output of a command may contain secrets, so it is in no error and no log. It is kept in a file that only root can
// read. The journal would not do: it does not run in the initramfs, where a failed step can also cause a reboot.

const (
	maxFailures      = 20
	maxFailureOutput = 8 << 10 // bytes, from the end
)

// failure is the latest failure of a command.
type failure struct {
	Command string    `json:"command"` // a digest, which includes the step
	Time    time.Time `json:"time"`
	Summary string    `json:"summary"`
	Output  string    `json:"output"`
}

func readFailures(file string) (all []failure, _ error) {
	err := durable.ReadJSON(file, &all)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return all, err
}

// saveFailure replaces the record of a command. A health check can fail twice a minute, so the same output is saved
// only once an hour.
func saveFailure(file, step, command, output string, cause error) error {
	next := failure{
		Command: stagespec.Digest(step, command), Time: time.Now().UTC(), Summary: step + ": " + cause.Error(),
		Output: strings.ToValidUTF8(output[max(0, len(output)-maxFailureOutput):], "?"),
	}
	all, _ := readFailures(file) // a damaged file is replaced
	if i := slices.IndexFunc(all, func(f failure) bool { return f.Command == next.Command }); i >= 0 {
		if all[i].Output == next.Output && time.Since(all[i].Time).Abs() < time.Hour {
			return nil
		}
		all = slices.Delete(all, i, i+1)
	}
	all = append(all, next)
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}
	return durable.WriteJSON(file, all[max(0, len(all)-maxFailures):])
}

// ReadOutput returns the failed commands in a [Runner.OutputFile] as lines of text, oldest first.
func ReadOutput(file string) ([]string, error) {
	all, err := readFailures(file)
	if err != nil {
		return nil, fmt.Errorf("read the output of failed steps: %w", err)
	}
	lines := []string{}
	for _, f := range all {
		lines = append(lines, f.Time.Format(time.RFC3339)+" "+f.Summary)
		for line := range strings.Lines(f.Output) {
			lines = append(lines, "  "+strings.TrimRight(line, "\r\n"))
		}
	}
	return lines, nil
}
