package trial

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
)

// Dir is where a machine stores copies of configurations, which contain secrets. Only [Guard] keeps another.
const Dir = "/oem/muster/configuration"

// MachineFile holds the machine-specific keys, which site configurations never contain. It is in the same directory as
// the replaced file. It sorts before other files, so that a host name or token that a user sets in the original file
// takes precedence.
const MachineFile = "00_machine.yaml"

// errTrialInProgress is returned while another configuration is on trial.
var errTrialInProgress = errors.New("another configuration is still pending its health check on this node")

const (
	stateFile = "state.json"
	// startFile, in the run directory, records the last counted start of this boot.
	startFile = "configuration-start"
	// restartFile exists in the run directory if a configuration requires a reboot.
	restartFile = "configuration-restarts"
	// readyFile, in the run directory, records how long the machine took to become healthy in this boot.
	readyFile = "configuration-ready"
)

// maxStarts is the number of starts that a trial allows. It tolerates one power cut.
const maxStarts = 2

// Store manages this machine's configuration file. Only one process modifies it at a time, because the boot stages
// finish before the agent starts.
type Store struct {
	dir, runDir string
	uptime      func() (time.Duration, error)
	startUptime time.Duration     // uptime when this process started
	onStep      func(name string) // test hook, called after each durable step

	last atomic.Pointer[State] // last state read or written
}

// New returns a Store that keeps its state in dir. run is a directory that is cleared on reboot, and uptime
// returns the machine's uptime.
func New(dir, run string, uptime func() (time.Duration, error)) *Store {
	began, _ := uptime() // MarkReady reports the error
	return &Store{dir: dir, runDir: run, uptime: uptime, startUptime: began}
}

// Prepare checks for disk space, so that a full disk is found before the machine is taken out of service.
func (st *Store) Prepare() error {
	if err := os.MkdirAll(st.dir, 0o700); err != nil {
		return fmt.Errorf("create configuration state directory: %w", err)
	}
	probe := st.path("room")
	if err := errors.Join(durable.WriteFile(probe, make([]byte, minFreeSpace), 0o600), os.Remove(probe)); err != nil {
		return fmt.Errorf("check disk space for the configuration: %w", err)
	}
	return nil
}

// minFreeSpace is an upper bound for the size of the configurations and the state, in bytes.
const minFreeSpace = 256 << 10

// Begin starts a trial. It replaces file with text, and writes local to [MachineFile]. Both take effect on the next
// start. Call [Store.Prepare] first.
func (st *Store) Begin(file string, text, local []byte, version Version, opts Options) error {
	s, err := st.Read()
	if err != nil {
		return err
	}
	before, err := os.ReadFile(file)
	if err != nil {
		return fmt.Errorf("read configuration: %w", err)
	}
	if s.Trial != nil {
		return errTrialInProgress
	}
	version.Digest = Digest(text)
	t := &Trial{Options: opts, Version: version, Previous: before, PreviousVersion: s.Current()}
	t.PreviousVersion.Digest = Digest(before)
	if err := st.writeMachineFile(filepath.Join(filepath.Dir(file), MachineFile), local); err != nil {
		return err
	}
	s.File, s.Trial, s.Rejected = file, t, nil
	if err := st.write(s, "trial"); err != nil {
		return err
	}
	if t.Reboot {
		err = st.writeMarker(restartFile, nil)
	} else {
		err = errors.Join(st.removeMarker(restartFile), st.removeMarker(startFile)) // so that the agent's next start is counted
	}
	if err == nil {
		err = durable.WriteFile(file, text, 0o600)
	}
	if err != nil {
		s.Trial = nil
		return errors.Join(fmt.Errorf("replace configuration: %w",
			err), st.write(s, "failed"), st.removeMarker(restartFile))
	}
	st.stepDone("file")
	return nil
}

// writeMachineFile saves the machine-specific keys, which the new text lacks. The current text has the same values, so
// this step needs no rollback.
func (st *Store) writeMachineFile(path string, local []byte) error {
	if local == nil {
		return nil
	}
	if err := durable.WriteFile(path, local, 0o600); err != nil {
		return fmt.Errorf("save node-specific configuration: %w", err)
	}
	st.stepDone("own")
	return nil
}

// Starter identifies the component that records a start.
type Starter string

const (
	StartedByStages Starter = "stages" // the boot stages, which run before the agent
	StartedByAgent  Starter = "agent"
)

// startRecord is the content of startFile.
type startRecord struct {
	By Starter       `json:"by"`
	At time.Duration `json:"at"` // uptime
}

// RecordStart counts a start, and rolls back a trial that has used all its starts. It also completes an operation that
// a power cut interrupted. Call it before the configuration is loaded.
func (st *Store) RecordStart(by Starter) error {
	s, err := st.Read()
	if err != nil || s.Trial == nil || st.RestartPending() {
		return err
	}
	t := s.Trial
	text, err := os.ReadFile(s.File)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read configuration: %w", err)
	}
	switch now := Digest(text); {
	case t.IsRollingBack():
		return st.finishRollback(s)
	case now == t.Version.Digest:
	case now == t.PreviousVersion.Digest && t.Starts == 0: // the power failed before the file was replaced
		s.Trial, s.Version = nil, t.PreviousVersion
		return st.write(s, "dropped")
	default: // the file was edited by hand, and the edit wins
		// Its health says nothing about the revision, and another trial would undo the edit.
		s.Rejected = &Rejection{Version: t.Version, Reason: condition.ConfigEdited.New()}
		s.Version = Version{Digest: now, Revision: t.PreviousVersion.Revision, IsEdited: true}
		s.Trial = nil
		return st.write(s, "dropped")
	}
	isNew, err := st.isNewStart(by)
	if err != nil || !isNew {
		return err
	}
	if t.Starts == maxStarts {
		t.RollbackReason = condition.ConfigStartsExhausted.New("count", t.Starts)
		if err := st.write(s, "why"); err != nil {
			return err
		}
		if t.RunsStages() && by == StartedByAgent {
			return errors.Join(st.revertFile(s), st.writeMarker(restartFile, nil))
		}
		return st.finishRollback(s)
	}
	t.Starts++
	return st.write(s, "start")
}

// isNewStart records a start and reports whether it must be counted. The agent's first start after the boot stages is
// part of the same start.
func (st *Store) isNewStart(by Starter) (bool, error) {
	last, counted := st.lastStart()
	up, err := st.uptime()
	if err != nil {
		return false, err
	}
	isNew := !counted || (last.By == StartedByAgent && by == StartedByAgent)
	if !isNew {
		up = last.At
	}
	return isNew, st.writeMarker(startFile, startRecord{by, up})
}

func (st *Store) lastStart() (last startRecord, counted bool) {
	err := durable.ReadJSON(filepath.Join(st.runDir, startFile), &last)
	return last, err == nil
}

// Started reports whether the configuration on trial has been loaded since it was written.
func (st *Store) Started() bool {
	_, counted := st.lastStart()
	return counted && !st.RestartPending()
}

// SinceStart returns the time since the last counted boot or agent start.
func (st *Store) SinceStart() (time.Duration, error) {
	last, _ := st.lastStart()
	up, err := st.uptime()
	return up - last.At, err
}

// Commit makes the configuration on trial permanent.
func (st *Store) Commit() error {
	s, err := st.Read()
	if err != nil || s.Trial == nil || s.Trial.IsRollingBack() {
		return err
	}
	s.Version = s.Trial.Version
	s.Trial = nil
	return errors.Join(st.write(s, "good"), st.removeMarker(startFile))
}

// Rollback reverts to the previous configuration. It returns the failed trial, or nil if there is none. The caller must
// then restart whatever was restarted for the trial.
func (st *Store) Rollback(reason condition.Condition) (*Trial, error) {
	s, err := st.Read()
	if err != nil || s.Trial == nil {
		return nil, err
	}
	t := s.Trial
	if !t.IsRollingBack() {
		t.RollbackReason = reason
		if err := st.write(s, "why"); err != nil {
			return nil, err
		}
	}
	if !t.RunsStages() {
		return t, st.finishRollback(s)
	}
	return t, errors.Join(st.revertFile(s), st.writeMarker(restartFile, nil))
}

// finishRollback reverts the file and records the rejection.
func (st *Store) finishRollback(s State) error {
	if err := st.revertFile(s); err != nil {
		return err
	}
	s.Rejected = &Rejection{Version: s.Trial.Version, Reason: s.Trial.RollbackReason}
	s.Version = s.Trial.PreviousVersion
	s.Trial = nil
	return errors.Join(st.write(s, "refused"), st.removeMarker(startFile))
}

// revertFile restores the previous text, unless the file has been edited by hand.
func (st *Store) revertFile(s State) error {
	text, err := os.ReadFile(s.File)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read configuration: %w", err)
	}
	if Digest(text) != s.Trial.Version.Digest {
		return nil
	}
	if err := durable.WriteFile(s.File, s.Trial.Previous, 0o600); err != nil {
		return fmt.Errorf("roll back configuration: %w", err)
	}
	st.stepDone("back")
	return nil
}

// Reject records a configuration that was rejected without a trial. It does nothing during a trial.
func (st *Store) Reject(version Version, reason condition.Condition) error {
	s, err := st.Read()
	if err != nil || s.Trial != nil {
		return err
	}
	if err := os.MkdirAll(st.dir, 0o700); err != nil {
		return fmt.Errorf("create configuration state directory: %w", err)
	}
	s.Rejected = &Rejection{Version: version, Reason: reason}
	return st.write(s, "change")
}

// OnTrial reports whether a configuration is on trial. It uses the cached state and never blocks on I/O.
func (st *Store) OnTrial() bool {
	s := st.last.Load()
	return s != nil && s.Trial != nil
}

// maxStartDuration caps the recorded startup time. A startup that took longer must have been waiting for other machines
// or for a user.
const maxStartDuration = 10 * time.Minute

// MarkReady records how long the machine took to become healthy, once per boot. If the agent started long after boot,
// as when a running machine is made a node, the time is measured from the agent's start.
func (st *Store) MarkReady() error {
	if _, err := st.TimeToReady(); err == nil {
		return nil
	}
	up, err := st.uptime()
	if err != nil {
		return err
	}
	if st.startUptime > maxStartDuration {
		up -= st.startUptime
	}
	return st.writeMarker(readyFile, min(up, maxStartDuration))
}

// TimeToReady returns the duration that MarkReady recorded in this boot, or an error if there is none.
func (st *Store) TimeToReady() (took time.Duration, err error) {
	err = durable.ReadJSON(filepath.Join(st.runDir, readyFile), &took)
	return took, err
}

// RestartPending reports whether a configuration change is waiting for a reboot.
func (st *Store) RestartPending() bool {
	_, err := os.Stat(filepath.Join(st.runDir, restartFile))
	return err == nil
}

func (st *Store) writeMarker(name string, value any) error {
	if err := os.MkdirAll(st.runDir, 0o755); err != nil {
		return fmt.Errorf("record configuration progress: %w", err)
	}
	if err := durable.WriteJSON(filepath.Join(st.runDir, name), value); err != nil {
		return fmt.Errorf("record configuration progress: %w", err)
	}
	return nil
}

func (st *Store) removeMarker(name string) error {
	if err := durable.RemoveIfExists(filepath.Join(st.runDir, name)); err != nil {
		return fmt.Errorf("record configuration progress: %w", err)
	}
	return nil
}

func (st *Store) stepDone(step string) {
	if st.onStep != nil {
		st.onStep(step)
	}
}

// StepOutputFile returns the file for the output of failed steps. It is next to the configuration, whose secrets it may
// contain, and survives a rollback.
func (s *Store) StepOutputFile() string { return filepath.Join(s.dir, "step-output.json") }
