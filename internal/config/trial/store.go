package trial

import (
	"encoding/json"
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

// Dir is where a machine keeps copies of configurations. They hold secrets, and lie nowhere else.
const Dir = "/oem/muster/configuration"

// MachineFile is in the folder of the file that is replaced, and holds what belongs to this machine alone. The site's texts
// have none of its keys. It comes before the names that people and installers choose: a person who writes another name or
// token into the file that always had it means that.
const MachineFile = "00_machine.yaml"

// errTrialInProgress is returned while another configuration is on trial.
var errTrialInProgress = errors.New("this machine tries another configuration, and takes no other one meanwhile")

const (
	stateFile = "state.json"
	// startFile is in the run directory, and says who has counted the last start of this boot.
	startFile = "configuration-start"
	// restartFile is in the run directory once the machine has to restart for a configuration.
	restartFile = "configuration-restarts"
	// readyFile is in the run directory once the machine was well in this boot, and says how long that took.
	readyFile = "configuration-ready"
)

// maxStarts is how many starts a configuration gets. A power cut takes one of them, and blames nobody.
const maxStarts = 2

// Store keeps this machine's configuration. One process at a time changes it: the stages of a boot end before the agent
// starts.
type Store struct {
	dir, runDir string
	uptime      func() (time.Duration, error)
	startUptime time.Duration // how long the machine had run when this process began
	// persistentDirs returns those below /etc that outlive a start.
	persistentDirs func() ([]string, error)
	onStep         func(name string) // for tests: it is told each durable step

	backedUp []string              // by Prepare
	last     atomic.Pointer[State] // that was read or written
}

// New returns a keeper whose copies are in dir. run is a folder that ends with the boot, uptime that of the machine.
func New(dir, run string, uptime func() (time.Duration, error)) *Store {
	began, _ := uptime() // Ready has the error
	return &Store{dir: dir, runDir: run, uptime: uptime, startUptime: began, persistentDirs: persistentDirs}
}

// Prepare does what needs room on the disk, before anybody does without this machine. stages says that those of this
// machine will run.
func (st *Store) Prepare(stages bool) (err error) {
	if err := os.MkdirAll(st.dir, 0o700); err != nil {
		return fmt.Errorf("keep the configuration: %w", err)
	}
	probe := st.path("room")
	if err := errors.Join(durable.WriteFile(probe, make([]byte, minFreeSpace), 0o600), os.Remove(probe)); err != nil {
		return fmt.Errorf("keep the configuration: %w", err)
	}
	if st.backedUp = nil; stages {
		st.backedUp, err = st.backupDirs()
		st.stepDone("folders")
	}
	return err
}

// minFreeSpace is more than texts and state take, in bytes.
const minFreeSpace = 256 << 10

// Begin puts a text in the place of file, and own, what belongs to this machine alone, beside it. The next start reads both.
// [Store.Prepare] comes first.
func (st *Store) Begin(file string, text, local []byte, version Version, opts Options) error {
	s, err := st.Read()
	if err != nil {
		return err
	}
	before, err := os.ReadFile(file)
	if err != nil {
		return fmt.Errorf("read the configuration: %w", err)
	}
	if s.Trial != nil {
		return errTrialInProgress
	}
	version.Digest = Digest(text)
	t := &Trial{Options: opts, Version: version, Previous: before, PreviousVersion: s.Current(), BackedUpDirs: st.backedUp}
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
		err = errors.Join(st.removeMarker(restartFile), st.removeMarker(startFile)) // the agent's next start is another one
	}
	if err == nil {
		err = durable.WriteFile(file, text, 0o600)
	}
	if err != nil {
		s.Trial = nil
		return errors.Join(fmt.Errorf("replace the configuration: %w", err), st.write(s, "failed"), st.removeMarker(restartFile))
	}
	st.stepDone("file")
	return nil
}

// writeMachineFile writes what belongs to this machine alone: the next text does not have it. The present text says the same, so
// nothing has to be taken back.
func (st *Store) writeMachineFile(path string, local []byte) error {
	if local == nil {
		return nil
	}
	if err := durable.WriteFile(path, local, 0o600); err != nil {
		return fmt.Errorf("keep what belongs to this machine alone: %w", err)
	}
	st.stepDone("own")
	return nil
}

// Starter is who starts.
type Starter string

const (
	StartedByStages Starter = "stages" // of the boot, before the agent
	StartedByAgent  Starter = "agent"
)

// startRecord is what startFile holds.
type startRecord struct {
	By Starter       `json:"by"`
	At time.Duration `json:"at"` // since the machine started
}

// RecordStart counts a start, before anybody reads the configuration, and goes back from one that had its starts. It also
// finishes what a power cut has interrupted.
func (st *Store) RecordStart(by Starter) error {
	s, err := st.Read()
	switch {
	case err != nil || st.RestartPending():
		return err
	case s.Trial == nil:
		return st.removeBackups() // the power may have failed before the trial began
	}
	t := s.Trial
	text, err := os.ReadFile(s.File)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read the configuration: %w", err)
	}
	switch now := Digest(text); {
	case t.IsRollingBack():
		return st.finishRollback(s, by)
	case now == t.Version.Digest:
	case now == t.PreviousVersion.Digest && t.Starts == 0: // the power failed before the file was replaced
		s.Trial, s.Version = nil, t.PreviousVersion
		return errors.Join(st.write(s, "dropped"), st.removeBackups())
	default: // somebody has written another text since, and that counts
		s.Trial, s.Version = nil, Version{Digest: now, NodeOnly: true}
		return errors.Join(st.write(s, "dropped"), st.removeBackups())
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
		return st.finishRollback(s, by)
	}
	t.Starts++
	return st.write(s, "start")
}

// isNewStart tells whether a start is not the one that was counted last. The agent's first start belongs to that of the
// machine.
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
	text, err := os.ReadFile(filepath.Join(st.runDir, startFile))
	return last, err == nil && json.Unmarshal(text, &last) == nil
}

// Started tells whether the configuration on trial was read since it was written.
func (st *Store) Started() bool {
	_, counted := st.lastStart()
	return counted && !st.RestartPending()
}

// SinceStart is for how long the present start lasts, that of the machine or of its agent.
func (st *Store) SinceStart() (time.Duration, error) {
	last, _ := st.lastStart()
	up, err := st.uptime()
	return up - last.At, err
}

// Commit says that the machine stays with what it tried.
func (st *Store) Commit() error {
	s, err := st.Read()
	if err != nil || s.Trial == nil || s.Trial.IsRollingBack() {
		return err
	}
	s.Version, s.Previous = s.Trial.Version, s.Trial.Previous
	s.Trial = nil
	return errors.Join(st.write(s, "good"), st.removeBackups(), st.removeMarker(startFile))
}

// Rollback has the machine go back to the text before. It returns the trial from which it does, nil if there is none: whatever
// restarted for that has to restart again.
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
		return t, st.finishRollback(s, StartedByAgent)
	}
	return t, errors.Join(st.revertFile(s), st.writeMarker(restartFile, nil))
}

// finishRollback goes back. What stages have changed in folders that persist goes back in stage initramfs ([Store.Restore]), before
// anything else reads it.
func (st *Store) finishRollback(s State, by Starter) error {
	if err := st.revertFile(s); err != nil {
		return err
	}
	if s.Trial.RunsStages() && by == StartedByStages {
		return nil
	}
	return st.Restore()
}

// revertFile writes the text before, unless a person wrote another one meanwhile.
func (st *Store) revertFile(s State) error {
	text, err := os.ReadFile(s.File)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read the configuration: %w", err)
	}
	if Digest(text) != s.Trial.Version.Digest {
		return nil
	}
	if err := durable.WriteFile(s.File, s.Trial.Previous, 0o600); err != nil {
		return fmt.Errorf("take the configuration back: %w", err)
	}
	st.stepDone("back")
	return nil
}

// Restore ends a trial from which the machine goes back: its stages may have written to folders that persist, and these are
// again as they were before. A folder that cannot be restored is an error, and does not keep the trial from ending.
func (st *Store) Restore() error {
	s, err := st.Read()
	if err != nil || s.Trial == nil || !s.Trial.IsRollingBack() {
		return err
	}
	t := s.Trial
	failed := st.restoreDirs(t.BackedUpDirs)
	st.stepDone("restored")
	s.Rejected = &Rejection{Version: t.Version, Reason: t.RollbackReason}
	s.Version = t.PreviousVersion
	s.Trial = nil
	return errors.Join(failed, st.write(s, "refused"), st.removeBackups(), st.removeMarker(startFile))
}

// Reject notes a configuration that the machine does not try at all.
func (st *Store) Reject(version Version, reason condition.Condition) error {
	return st.update(func(s *State) { s.Rejected = &Rejection{Version: version, Reason: reason} })
}

// FollowSite has the machine take its site's revisions again, whatever text a person gave it.
func (st *Store) FollowSite() error {
	return st.update(func(s *State) { s.Version, s.Rejected = Version{Digest: s.Current().Digest}, nil })
}

// Pin has the machine stay with a text that is its own, though nobody gave it one by the site.
func (st *Store) Pin(file string, text []byte) error {
	return st.update(func(s *State) { s.File, s.Version = file, Version{Digest: Digest(text), NodeOnly: true} })
}

// update changes the state while nothing is on trial.
func (st *Store) update(do func(*State)) error {
	s, err := st.Read()
	if err != nil || s.Trial != nil {
		return err
	}
	if err := os.MkdirAll(st.dir, 0o700); err != nil {
		return fmt.Errorf("keep the configuration: %w", err)
	}
	do(&s)
	return st.write(s, "change")
}

// OnTrial tells whether a configuration is on trial, as far as that was read last: it waits for no disk.
func (st *Store) OnTrial() bool {
	s := st.last.Load()
	return s != nil && s.Trial != nil
}

// maxStartDuration is what a start takes at most: one that took longer has waited for other machines, or for a person.
const maxStartDuration = 10 * time.Minute

// MarkReady notes that the machine is well, the first time in a boot. Somebody may have made it a node weeks after its start:
// then the start of its agent counts.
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

// TimeToReady is how long after the machine's start it was well, in this boot. It is an error before it was.
func (st *Store) TimeToReady() (took time.Duration, err error) {
	text, err := os.ReadFile(filepath.Join(st.runDir, readyFile))
	if err == nil {
		err = json.Unmarshal(text, &took)
	}
	return took, err
}

// RestartPending tells whether this machine is about to restart for a configuration.
func (st *Store) RestartPending() bool {
	_, err := os.Stat(filepath.Join(st.runDir, restartFile))
	return err == nil
}

func (st *Store) writeMarker(name string, value any) error {
	if err := os.MkdirAll(st.runDir, 0o755); err != nil {
		return fmt.Errorf("note how far a configuration is: %w", err)
	}
	if err := durable.WriteJSON(filepath.Join(st.runDir, name), value); err != nil {
		return fmt.Errorf("note how far a configuration is: %w", err)
	}
	return nil
}

func (st *Store) removeMarker(name string) error {
	if err := os.Remove(filepath.Join(st.runDir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("note how far a configuration is: %w", err)
	}
	return nil
}

func (st *Store) stepDone(step string) {
	if st.onStep != nil {
		st.onStep(step)
	}
}
