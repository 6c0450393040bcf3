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

	"github.com/muster-edge/muster/internal/durable"
)

// Dir is where a machine keeps copies of configurations. They hold secrets, and lie nowhere else.
const Dir = "/oem/muster/configuration"

// MachineFile is in the folder of the file that is replaced, and holds what belongs to this machine alone. The site's texts
// have none of its keys. It comes before the names that people and installers choose: a person who writes another name or
// token into the file that always had it means that.
const MachineFile = "00_machine.yaml"

// errTries is returned while another configuration is on trial.
var errTries = errors.New("this machine tries another configuration, and takes no other one meanwhile")

const (
	stateFile = "state.json"
	// startFile is in the run directory, and says who has counted the last start of this boot.
	startFile = "configuration-start"
	// endsFile is in the run directory once the machine has to restart for a configuration.
	endsFile = "configuration-restarts"
	// readyFile is in the run directory once the machine was well in this boot, and says how long that took.
	readyFile = "configuration-ready"
)

// maxStarts is how many starts a configuration gets. A power cut takes one of them, and blames nobody.
const maxStarts = 2

// Keeper keeps this machine's configuration. One process at a time changes it: the stages of a boot end before the agent
// starts.
type Keeper struct {
	dir, run string
	uptime   func() (time.Duration, error)
	began    time.Duration // how long the machine had run when this process began
	// folders returns those below /etc that outlive a start.
	folders func() ([]string, error)
	step    func(name string) // for tests: it is told each durable step

	copied []string              // by Prepare
	last   atomic.Pointer[State] // that was read or written
}

// New returns a keeper whose copies are in dir. run is a folder that ends with the boot, uptime that of the machine.
func New(dir, run string, uptime func() (time.Duration, error)) *Keeper {
	began, _ := uptime() // Ready has the error
	return &Keeper{dir: dir, run: run, uptime: uptime, began: began, folders: persistent}
}

// Prepare does what needs room on the disk, before anybody does without this machine. stages says that those of this
// machine will run.
func (k *Keeper) Prepare(stages bool) (err error) {
	if err := os.MkdirAll(k.dir, 0o700); err != nil {
		return fmt.Errorf("keep the configuration: %w", err)
	}
	room := k.path("room")
	if err := errors.Join(durable.WriteFile(room, make([]byte, minRoom), 0o600), os.Remove(room)); err != nil {
		return fmt.Errorf("keep the configuration: %w", err)
	}
	if k.copied = nil; stages {
		k.copied, err = k.copyFolders()
		k.done("folders")
	}
	return err
}

// minRoom is more than texts and state take, in bytes.
const minRoom = 256 << 10

// Begin puts a text in the place of file, and own, what belongs to this machine alone, beside it. The next start reads both.
// [Keeper.Prepare] comes first.
func (k *Keeper) Begin(file string, text, own []byte, of Text, next Next) error {
	s, err := k.Read()
	if err != nil {
		return err
	}
	before, err := os.ReadFile(file)
	if err != nil {
		return fmt.Errorf("read the configuration: %w", err)
	}
	if s.Trial != nil {
		return errTries
	}
	of.Digest = Digest(text)
	t := &Trial{Next: next, Text: of, Before: before, BeforeText: s.Now(), Folders: k.copied}
	t.BeforeText.Digest = Digest(before)
	if err := k.keepOwn(filepath.Join(filepath.Dir(file), MachineFile), own); err != nil {
		return err
	}
	s.File, s.Trial, s.Refused = file, t, nil
	if err := k.write(s, "trial"); err != nil {
		return err
	}
	if t.Machine {
		err = k.mark(endsFile, nil)
	} else {
		err = errors.Join(k.unmark(endsFile), k.unmark(startFile)) // the agent's next start is another one
	}
	if err == nil {
		err = durable.WriteFile(file, text, 0o600)
	}
	if err != nil {
		s.Trial = nil
		return errors.Join(fmt.Errorf("replace the configuration: %w", err), k.write(s, "failed"), k.unmark(endsFile))
	}
	k.done("file")
	return nil
}

// keepOwn writes what belongs to this machine alone: the next text does not have it. The present text says the same, so
// nothing has to be taken back.
func (k *Keeper) keepOwn(path string, own []byte) error {
	if own == nil {
		return nil
	}
	if err := durable.WriteFile(path, own, 0o600); err != nil {
		return fmt.Errorf("keep what belongs to this machine alone: %w", err)
	}
	k.done("own")
	return nil
}

// By is who starts.
type By string

const (
	Stages By = "stages" // of the boot, before the agent
	Agent  By = "agent"
)

// start is what startFile holds.
type start struct {
	By By            `json:"by"`
	At time.Duration `json:"at"` // since the machine started
}

// Start counts a start, before anybody reads the configuration, and goes back from one that had its starts. It also
// finishes what a power cut has interrupted.
func (k *Keeper) Start(by By) error {
	s, err := k.Read()
	switch {
	case err != nil || k.Ends():
		return err
	case s.Trial == nil:
		return k.clean() // the power may have failed before the trial began
	}
	t := s.Trial
	text, err := os.ReadFile(s.File)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read the configuration: %w", err)
	}
	switch now := Digest(text); {
	case t.Why != "":
		return k.finish(s, by)
	case now == t.Text.Digest:
	case now == t.BeforeText.Digest && t.Starts == 0: // the power failed before the file was replaced
		s.Trial, s.Text = nil, t.BeforeText
		return errors.Join(k.write(s, "dropped"), k.clean())
	default: // somebody has written another text since, and that counts
		s.Trial, s.Text = nil, Text{Digest: now, Alone: true}
		return errors.Join(k.write(s, "dropped"), k.clean())
	}
	another, err := k.isAnother(by)
	if err != nil || !another {
		return err
	}
	if t.Starts == maxStarts {
		t.Why = fmt.Sprintf("this machine started %d times with it and was never well", t.Starts)
		if err := k.write(s, "why"); err != nil {
			return err
		}
		if t.RunsStages() && by == Agent {
			return errors.Join(k.replace(s), k.mark(endsFile, nil))
		}
		return k.finish(s, by)
	}
	t.Starts++
	return k.write(s, "start")
}

// isAnother tells whether a start is not the one that was counted last. The agent's first start belongs to that of the
// machine.
func (k *Keeper) isAnother(by By) (bool, error) {
	last, counted := k.started()
	up, err := k.uptime()
	if err != nil {
		return false, err
	}
	another := !counted || last.By == Agent && by == Agent
	if !another {
		up = last.At
	}
	return another, k.mark(startFile, start{by, up})
}

func (k *Keeper) started() (last start, counted bool) {
	text, err := os.ReadFile(filepath.Join(k.run, startFile))
	return last, err == nil && json.Unmarshal(text, &last) == nil
}

// Started tells whether the configuration on trial was read since it was written.
func (k *Keeper) Started() bool {
	_, counted := k.started()
	return counted && !k.Ends()
}

// Runs is for how long the present start lasts, that of the machine or of its agent.
func (k *Keeper) Runs() (time.Duration, error) {
	last, _ := k.started()
	up, err := k.uptime()
	return up - last.At, err
}

// Good says that the machine stays with what it tried.
func (k *Keeper) Good() error {
	s, err := k.Read()
	if err != nil || s.Trial == nil || s.Trial.Why != "" {
		return err
	}
	s.Text, s.Former = s.Trial.Text, s.Trial.Before
	s.end()
	return errors.Join(k.write(s, "good"), k.clean(), k.unmark(startFile))
}

// end ends the trial. What it was for is done, also by going back.
func (s *State) end() {
	if s.Trial.Fence > 0 {
		s.Fence = s.Trial.Fence
	}
	s.Trial = nil
}

// Back has the machine go back to the text before. It returns the trial from which it does, nil if there is none: whatever
// restarted for that has to restart again.
func (k *Keeper) Back(why string) (*Trial, error) {
	s, err := k.Read()
	if err != nil || s.Trial == nil {
		return nil, err
	}
	t := s.Trial
	if t.Why == "" {
		t.Why = why
		if err := k.write(s, "why"); err != nil {
			return nil, err
		}
	}
	if !t.RunsStages() {
		return t, k.finish(s, Agent)
	}
	return t, errors.Join(k.replace(s), k.mark(endsFile, nil))
}

// finish goes back. What stages have changed in folders that persist goes back in stage initramfs ([Keeper.Restore]), before
// anything else reads it.
func (k *Keeper) finish(s State, by By) error {
	if err := k.replace(s); err != nil {
		return err
	}
	if s.Trial.RunsStages() && by == Stages {
		return nil
	}
	return k.Restore()
}

// replace writes the text before, unless a person wrote another one meanwhile.
func (k *Keeper) replace(s State) error {
	text, err := os.ReadFile(s.File)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read the configuration: %w", err)
	}
	if Digest(text) != s.Trial.Text.Digest {
		return nil
	}
	if err := durable.WriteFile(s.File, s.Trial.Before, 0o600); err != nil {
		return fmt.Errorf("take the configuration back: %w", err)
	}
	k.done("back")
	return nil
}

// Restore ends a trial from which the machine goes back: its stages may have written to folders that persist, and these are
// again as they were before. A folder that cannot be restored is an error, and does not keep the trial from ending.
func (k *Keeper) Restore() error {
	s, err := k.Read()
	if err != nil || s.Trial == nil || s.Trial.Why == "" {
		return err
	}
	t := s.Trial
	failed := k.restoreFolders(t.Folders)
	k.done("restored")
	s.Refused = &Refusal{Text: t.Text, Why: t.Why}
	s.Text = t.BeforeText
	s.end()
	return errors.Join(failed, k.write(s, "refused"), k.clean(), k.unmark(startFile))
}

// Refuse notes a configuration that the machine does not try at all.
func (k *Keeper) Refuse(of Text, why string) error {
	return k.change(func(s *State) { s.Refused = &Refusal{Text: of, Why: why} })
}

// Done notes that a turn needs nothing more of this machine.
func (k *Keeper) Done(fence uint64) error {
	return k.change(func(s *State) { s.Fence = fence })
}

// Follow has the machine take its site's revisions again, whatever text a person gave it.
func (k *Keeper) Follow() error {
	return k.change(func(s *State) { s.Text, s.Refused = Text{Digest: s.Now().Digest}, nil })
}

// Keep has the machine stay with a text that is its own, though nobody gave it one by the site.
func (k *Keeper) Keep(file string, text []byte) error {
	return k.change(func(s *State) { s.File, s.Text = file, Text{Digest: Digest(text), Alone: true} })
}

// change changes the state while nothing is on trial.
func (k *Keeper) change(do func(*State)) error {
	s, err := k.Read()
	if err != nil || s.Trial != nil {
		return err
	}
	if err := os.MkdirAll(k.dir, 0o700); err != nil {
		return fmt.Errorf("keep the configuration: %w", err)
	}
	do(&s)
	return k.write(s, "change")
}

// Tries tells whether a configuration is on trial, as far as that was read last: it waits for no disk.
func (k *Keeper) Tries() bool {
	s := k.last.Load()
	return s != nil && s.Trial != nil
}

// Did tells in the same way whether this machine has done what a turn was for.
func (k *Keeper) Did(fence uint64) bool {
	s := k.last.Load()
	return s != nil && s.Trial == nil && s.Fence == fence
}

// longestStart is what a start takes at most: one that took longer has waited for other machines, or for a person.
const longestStart = 10 * time.Minute

// Ready notes that the machine is well, the first time in a boot. Somebody may have made it a node weeks after its start:
// then the start of its agent counts.
func (k *Keeper) Ready() error {
	if _, err := k.Took(); err == nil {
		return nil
	}
	up, err := k.uptime()
	if err != nil {
		return err
	}
	if k.began > longestStart {
		up -= k.began
	}
	return k.mark(readyFile, min(up, longestStart))
}

// Took is how long after the machine's start it was well, in this boot. It is an error before it was.
func (k *Keeper) Took() (took time.Duration, err error) {
	text, err := os.ReadFile(filepath.Join(k.run, readyFile))
	if err == nil {
		err = json.Unmarshal(text, &took)
	}
	return took, err
}

// Ends tells whether this machine is about to restart for a configuration.
func (k *Keeper) Ends() bool {
	_, err := os.Stat(filepath.Join(k.run, endsFile))
	return err == nil
}

func (k *Keeper) mark(name string, value any) error {
	if err := os.MkdirAll(k.run, 0o755); err != nil {
		return fmt.Errorf("note how far a configuration is: %w", err)
	}
	if err := durable.WriteJSON(filepath.Join(k.run, name), value); err != nil {
		return fmt.Errorf("note how far a configuration is: %w", err)
	}
	return nil
}

func (k *Keeper) unmark(name string) error {
	if err := os.Remove(filepath.Join(k.run, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("note how far a configuration is: %w", err)
	}
	return nil
}

func (k *Keeper) done(step string) {
	if k.step != nil {
		k.step(step)
	}
}
