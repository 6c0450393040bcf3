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

	"github.com/muster-edge/muster/internal/durable"
)

// State is what a machine knows of its configuration.
type State struct {
	// File is the one that configurations replace, "" before the first did.
	File string `json:"file,omitempty"`
	// Text is what the file has, as far as nobody changed it by hand.
	Text Text `json:"text,omitzero"`
	// Fence is that of the last turn in which the machine did what the turn was for.
	Fence uint64 `json:"fence,omitempty"`
	// Former is the text before the present one, for a person who wants it back.
	Former []byte `json:"former,omitempty"`
	Trial  *Trial `json:"trial,omitempty"`
	// Refused is the last configuration that the machine went back from.
	Refused *Refusal `json:"refused,omitempty"`
}

// Text says which text of a configuration it is.
type Text struct {
	Digest string `json:"digest"`
	// Revision is that of the site, "" for another text.
	Revision string `json:"revision,omitempty"`
	// Alone says that a person gave it to this machine: the site's revisions do not replace it.
	Alone bool `json:"alone,omitempty"`
	// Name distinguishes texts that are not revisions: a random string for one that was given to this machine alone,
	// and the [PublicDigest] for the file that it was installed with. It is empty for a file that was edited by hand.
	Name string `json:"name,omitempty"`
}

// ID names the text among all that the machines of a site have. It is published, so it never contains Digest.
func (t Text) ID() string {
	name := cmp.Or(t.Name, "local")
	switch {
	case t.Revision != "":
		return t.Revision
	case t.Alone:
		return fmt.Sprintf("alone-%.12s", name)
	case t.Digest != "":
		return fmt.Sprintf("first-%.12s", name)
	}
	return ""
}

// Trial is a configuration that has yet to prove good.
type Trial struct {
	Next
	Text Text `json:"text"`
	// Before is what the machine goes back to.
	Before     []byte `json:"before"`
	BeforeText Text   `json:"before_text"`
	// Folders are those of which there are copies.
	Folders []string `json:"folders,omitempty"`
	Starts  int      `json:"starts,omitempty"`
	// Why is the reason for which the machine goes back, "" while there is none.
	Why string `json:"why,omitempty"`
}

// Next says how a configuration is tried.
type Next struct {
	// Fence is that of the turn in which it is tried, 0 for none.
	Fence uint64 `json:"fence,omitempty"`
	// Machine says that the whole machine restarts for it, and not its agent alone.
	Machine bool `json:"machine,omitempty"`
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
func (n Next) RunsStages() bool { return n.Machine || n.Reconciles }

// Refusal says which configuration a machine did not stay with, and why.
type Refusal struct {
	Text Text   `json:"text"`
	Why  string `json:"why"`
}

// Digest names a text.
func Digest(text []byte) string {
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:])
}

// Now is the text that the file has now. One that a person wrote there is this machine's alone.
func (s State) Now() Text {
	text, err := os.ReadFile(s.File)
	if s.File == "" || err == nil && Digest(text) == s.Text.Digest {
		return s.Text
	}
	return Text{Digest: Digest(text), Alone: true}
}

// Read returns the state, the zero value before a configuration was first replaced. A damaged state is set aside: the
// machine keeps the text that it has, and only the way back from it is lost.
func (k *Keeper) Read() (State, error) {
	var s State
	text, err := os.ReadFile(k.path(stateFile))
	if err == nil && json.Unmarshal(text, &s) != nil {
		s, err = State{}, os.Rename(k.path(stateFile), k.path(stateFile+".damaged"))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return State{}, fmt.Errorf("read what this machine knows of its configuration: %w", err)
	}
	k.last.Store(&s)
	return s, nil
}

func (k *Keeper) write(s State, step string) error {
	if err := durable.WriteJSON(k.path(stateFile), s); err != nil {
		return fmt.Errorf("keep what this machine knows of its configuration: %w", err)
	}
	k.last.Store(&s)
	k.done(step)
	return nil
}

func (k *Keeper) path(name string) string { return filepath.Join(k.dir, name) }
