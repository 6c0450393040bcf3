package trial

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
)

// State is what a machine knows of its configuration.
type State struct {
	// File is the one that configurations replace, "" before the first did.
	File string `json:"file,omitempty"`
	// Version is what the file has, as far as nobody changed it by hand.
	Version Version `json:"version,omitzero"`
	// Previous is the text before the present one, for a person who wants it back.
	Previous []byte `json:"previous,omitempty"`
	Trial    *Trial `json:"trial,omitempty"`
	// Rejected is the last configuration that the machine went back from.
	Rejected *Rejection `json:"rejected,omitempty"`
}

// Version says which text of a configuration it is.
type Version struct {
	Digest string `json:"digest"`
	// Revision is that of the site, "" for another text.
	Revision string `json:"revision,omitempty"`
	// NodeOnly says that a person gave it to this machine: the site's revisions do not replace it.
	NodeOnly bool `json:"node_only,omitempty"`
	// Name distinguishes texts that are not revisions: a random string for one that was given to this machine alone,
	// and the [PublicDigest] for the file that it was installed with. It is empty for a file that was edited by hand.
	Name string `json:"name,omitempty"`
}

// ID names the text among all that the machines of a site have. It is published, so it never contains Digest.
func (v Version) ID() string {
	name := cmp.Or(v.Name, "local")
	switch {
	case v.Revision != "":
		return v.Revision
	case v.NodeOnly:
		return fmt.Sprintf("alone-%.12s", name)
	case v.Digest != "":
		return fmt.Sprintf("first-%.12s", name)
	}
	return ""
}

// Trial is a configuration that has yet to prove good.
type Trial struct {
	Options
	Version Version `json:"version"`
	// Previous is what the machine goes back to.
	Previous        []byte  `json:"previous"`
	PreviousVersion Version `json:"previous_version"`
	// BackedUpDirs are those of which there are copies.
	BackedUpDirs []string `json:"backed_up_dirs,omitempty"`
	Starts       int      `json:"starts,omitempty"`
	// RollbackReason is set once the machine has decided to roll back.
	RollbackReason condition.Condition `json:"rollback_reason,omitzero"`
}

// IsRollingBack reports whether the configuration has failed.
func (t *Trial) IsRollingBack() bool { return !t.RollbackReason.IsZero() }

// Options says how a configuration is tried.
type Options struct {
	// Reboot says that the whole machine restarts for it, and not its agent alone.
	Reboot bool `json:"reboot,omitempty"`
	// Reconciles says that its stage reconcile differs. No start runs that stage, and a timer has it every hour.
	Reconciles bool `json:"reconciles,omitempty"`
	// Deadline is how long after a start the machine has to be well.
	Deadline time.Duration `json:"deadline"`
	// Masters are the other masters that had a path to this machine before, and Connected says that any member had one.
	// Resolves says, of a machine that is alone, that it could resolve names.
	Masters   []string `json:"masters,omitempty"`
	Connected bool     `json:"connected,omitempty"`
	Resolves  bool     `json:"resolves,omitempty"`
}

// RunsStages tells whether stages of this machine run for it. Only a restart of the machine takes back what they do.
func (o Options) RunsStages() bool { return o.Reboot || o.Reconciles }

// Rejection says which configuration a machine did not stay with, and why.
type Rejection struct {
	Version Version             `json:"version"`
	Reason  condition.Condition `json:"reason"`
}

// Digest names a text.
func Digest(text []byte) string {
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:])
}

// Current is the text that the file has now. One that a person wrote there is this machine's alone.
func (s State) Current() Version {
	text, err := os.ReadFile(s.File)
	if s.File == "" || (err == nil && Digest(text) == s.Version.Digest) {
		return s.Version
	}
	return Version{Digest: Digest(text), NodeOnly: true}
}

// Read returns the state, the zero value before a configuration was first replaced. A damaged state is set aside: the
// machine keeps the text that it has, and only the way back from it is lost.
func (st *Store) Read() (State, error) {
	var s State
	text, err := os.ReadFile(st.path(stateFile))
	if err == nil && json.Unmarshal(text, &s) != nil {
		s, err = State{}, os.Rename(st.path(stateFile), st.path(stateFile+".damaged"))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return State{}, fmt.Errorf("read what this machine knows of its configuration: %w", err)
	}
	st.last.Store(&s)
	return s, nil
}

func (st *Store) write(s State, step string) error {
	if err := durable.WriteJSON(st.path(stateFile), s); err != nil {
		return fmt.Errorf("keep what this machine knows of its configuration: %w", err)
	}
	st.last.Store(&s)
	st.stepDone(step)
	return nil
}

func (st *Store) path(name string) string { return filepath.Join(st.dir, name) }
