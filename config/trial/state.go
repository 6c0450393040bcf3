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
	"github.com/muster-edge/muster/internal/repair"
)

// State is the persistent state of a machine's configuration.
type State struct {
	// File is the file that new configurations replace. It is empty before the first replacement.
	File string `json:"file,omitempty"`
	// Version identifies the file's content, unless it was edited by hand.
	Version Version `json:"version,omitzero"`
	Trial   *Trial  `json:"trial,omitempty"`
	// Rejected is the last configuration that was rejected or rolled back.
	Rejected *Rejection `json:"rejected,omitempty"`
}

// Version identifies the text of a configuration.
type Version struct {
	Digest string `json:"digest"`
	// Revision is the ID of the site-wide revision, or "" if the text did not come from one.
	Revision string `json:"revision,omitempty"`
	// IsEdited means that root has changed the file since. The edit lasts until the next revision.
	IsEdited bool `json:"edited,omitempty"`
	// Name is the [PublicDigest] of the file that the machine was installed with, and empty for any other text.
	Name string `json:"name,omitempty"`
	// Dropped lists the keys, separated by commas, whose values were lost when this text replaced the machine's own file.
	Dropped string `json:"dropped,omitempty"`
}

// ID identifies the text within the site. It is published, so it never contains Digest.
func (v Version) ID() string {
	name := cmp.Or(v.Name, "local")
	switch {
	case v.Revision != "":
		return v.Revision
	case v.Digest != "":
		return fmt.Sprintf("first-%.12s", name)
	}
	return ""
}

// Trial is a configuration that has not yet passed its health check.
type Trial struct {
	Options
	Version Version `json:"version"`
	// Previous is the text to roll back to.
	Previous        []byte  `json:"previous"`
	PreviousVersion Version `json:"previous_version"`
	Starts          int     `json:"starts,omitempty"`
	// RollbackReason is set once the machine has decided to roll back.
	RollbackReason condition.Condition `json:"rollback_reason,omitzero"`
}

// IsRollingBack reports whether the configuration has failed.
func (t *Trial) IsRollingBack() bool { return !t.RollbackReason.IsZero() }

// Options configures a trial.
type Options struct {
	// Reboot is true if the change needs a reboot rather than an agent restart.
	Reboot bool `json:"reboot,omitempty"`
	// Reconciles is true if the reconcile stage changes. That stage runs from an hourly timer, not at startup.
	Reconciles bool `json:"reconciles,omitempty"`
	// Deadline is the time after a start by which the machine must be healthy.
	Deadline time.Duration `json:"deadline"`
	// Masters, Connected and Resolves record the connectivity before the change: the other masters that were connected,
	// whether any member was, and for a single machine, whether DNS worked.
	Masters   []string `json:"masters,omitempty"`
	Connected bool     `json:"connected,omitempty"`
	Resolves  bool     `json:"resolves,omitempty"`
	// Router is the address family, "IPv4" or "IPv6", whose default router answered before the change, if any.
	Router string `json:"router,omitempty"`
	// Relays are the keys of the relays that were connected before the change. One of them must be connected again.
	Relays []string `json:"relays,omitempty"`
	// Passing names the health checks that passed on the node before the change. They must pass again.
	Passing []string `json:"passing,omitempty"`
}

// RunsStages reports whether the trial runs stages on this machine. Only a reboot can undo their effects.
func (o Options) RunsStages() bool { return o.Reboot || o.Reconciles }

// Rejection records a rejected or rolled-back configuration, and the reason.
type Rejection struct {
	Version Version             `json:"version"`
	Reason  condition.Condition `json:"reason"`
}

// Digest returns the SHA-256 hash of text in hexadecimal.
func Digest(text []byte) string {
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:])
}

// Current returns the version of the file's current content. A hand-edited file keeps its revision.
func (s State) Current() Version {
	text, err := os.ReadFile(s.File)
	if s.File == "" || (err == nil && Digest(text) == s.Version.Digest) {
		return s.Version
	}
	return Version{Digest: Digest(text), Revision: s.Version.Revision, IsEdited: true}
}

// Read returns the state, which is zero before the first replacement. A corrupt state file is renamed: the machine
// keeps its configuration, and only loses the ability to roll back.
func (st *Store) Read() (State, error) {
	var s State
	text, err := os.ReadFile(st.path(stateFile))
	if err == nil && json.Unmarshal(text, &s) != nil {
		s, err = State{}, os.Rename(st.path(stateFile), st.path(stateFile+".damaged"))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return State{}, fmt.Errorf("read configuration state: %w", err)
	}
	st.last.Store(&s)
	return s, nil
}

func (st *Store) write(s State, step string) error {
	text, err := json.Marshal(s)
	if err == nil {
		err = repair.SpareOf(st.path(stateFile)).Write(text)
	}
	if err != nil {
		return fmt.Errorf("save configuration state: %w", err)
	}
	st.last.Store(&s)
	st.stepDone(step)
	return nil
}

func (st *Store) path(name string) string { return filepath.Join(st.dir, name) }
