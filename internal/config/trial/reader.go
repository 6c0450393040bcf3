package trial

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"

	"github.com/muster-edge/muster/internal/config"
)

// Outcome is what comes of a text on this machine.
type Outcome struct {
	File    string // that it replaces
	Text    []byte // that comes there: what belongs to one machine is left out
	Own     []byte // what of the present text belongs to this machine alone
	Changes []config.Change
	Need    config.Need
	// Reconciles says that stage reconcile differs, and that this machine runs it.
	Reconciles bool
}

// RunsStages tells whether stages of this machine run for the text.
func (o Outcome) RunsStages() bool { return o.Need == config.NeedsMachine || o.Reconciles }

// Reader tells what comes of a text on this machine, which has more sources than the file that is replaced.
type Reader struct {
	Keeper *Keeper
	// Present is what the agent has read when it started.
	Present *config.Config
	// Load reads this machine's configuration with other texts in the place of files.
	Load func(ctx context.Context, instead map[string][]byte) (*config.Config, error)
	// Accepts returns why this machine does not take a text with that signature, nil if it does.
	Accepts func(Given) error
	// Objection returns what of a configuration cannot work on this machine, "" if nothing.
	Objection func(ctx context.Context, c *config.Config, master bool) string
	// Agrees tells whether the policy of the site says what a configuration does.
	Agrees func(*config.Config) bool
	// Folder is where the file has to be that is replaced: it is there from the first stage of a boot on, and outlives it.
	Folder string
	// KeepsSystem says that this machine has its own operating system, which runs no stages while it boots.
	KeepsSystem bool

	last atomic.Pointer[parsed]
}

// parsed is the last result of [Given.Kept], which parses YAML. The agent calls Site after every change in the site.
type parsed struct {
	of   Given
	kept []byte
}

// usual are the names that installers give the file with the site's part, the one that counts first.
var usual = []string{"95_userdata.yaml", "90_custom.yaml", "site.yaml"}

// Site returns the file that configurations of the site replace, and what it has now without what belongs to this machine
// alone. The error says why there is no such file.
func (r *Reader) Site() (file string, text []byte, err error) { return r.present(false) }

// Here is Site for a text that this machine alone is to have.
func (r *Reader) Here() (text []byte, err error) {
	_, text, err = r.present(true)
	return text, err
}

func (r *Reader) present(alone bool) (file string, text []byte, err error) {
	state, err := r.Keeper.Read()
	if err != nil {
		return "", nil, err
	}
	file = cmp.Or(state.File, r.Present.Origin("p2p.network_token").File)
	if folder := filepath.Dir(file); filepath.Base(file) == MachineFile { // the state was damaged
		for _, name := range usual {
			if _, err := os.Stat(filepath.Join(folder, name)); err == nil {
				file = filepath.Join(folder, name)
				break
			}
		}
	}
	if !strings.HasPrefix(file, r.Folder) || file == "" {
		return "", nil, fmt.Errorf("this machine has its token from %s, and another configuration takes the place of a file in %s: write the token there",
			cmp.Or(file, "nowhere"), r.Folder)
	}
	if text, err = os.ReadFile(file); err != nil {
		return "", nil, fmt.Errorf("read this machine's configuration: %w", err)
	}
	last := r.last.Load()
	if last == nil || last.of.Alone != alone || !bytes.Equal(last.of.Text, text) {
		last = &parsed{of: Given{Text: text, Alone: alone}}
		if last.kept, _, err = last.of.Kept(); err != nil {
			return file, nil, err
		}
		r.last.Store(last)
	}
	return file, bytes.Clone(last.kept), nil
}

// Compare returns what comes of a text, or why this machine cannot have it.
func (r *Reader) Compare(ctx context.Context, g Given, master bool) (to Outcome, err error) {
	var present []byte
	if to.File, present, err = r.present(g.Alone); err != nil {
		return to, err
	}
	if to.Text, _, err = g.Kept(); err != nil {
		return to, err
	}
	// What the machine had itself needs no signature: it is the way back.
	if err := r.Accepts(g); err != nil && !isOrIsPartOf(to.Text, present) && !r.had(to.Text, g.Alone) {
		return to, err
	}
	instead, own, err := Instead(to.File, to.Text, g.Alone)
	if err != nil {
		return to, err
	}
	to.Own, to.Text = own, instead[to.File]
	after, err := r.Load(ctx, instead)
	if err != nil {
		return to, err
	}
	if after.P2P.NetworkToken != r.Present.P2P.NetworkToken {
		return to, fmt.Errorf("this machine would have another p2p.network_token than now: write it into %s",
			filepath.Join(filepath.Dir(to.File), MachineFile))
	}
	to.Changes = config.Changes(r.Present, after, master, r.KeepsSystem)
	for _, change := range to.Changes {
		if change.Refused != "" && !(change.Policy && r.Agrees(after)) {
			return to, fmt.Errorf("%s: %s", change.Key, change.Refused)
		}
		to.Need = max(to.Need, change.Need)
	}
	to.Reconciles = !r.KeepsSystem && !after.Stages().Same(r.Present.Stages(), "reconcile")
	if said := r.Objection(ctx, after, master); said != "" {
		return to, errors.New(said)
	}
	return to, nil
}

// had tells whether this machine had a text before the present one.
func (r *Reader) had(text []byte, alone bool) bool {
	state, err := r.Keeper.Read()
	if err != nil || state.Former == nil {
		return false
	}
	former, _, err := Given{Text: state.Former, Alone: alone}.Kept()
	return err == nil && isOrIsPartOf(text, former)
}

// isOrIsPartOf reports whether text is full, or the worker part of full.
func isOrIsPartOf(text, full []byte) bool {
	if bytes.Equal(text, full) {
		return true
	}
	part, _, err := config.WorkerPart(givenName, full)
	return err == nil && bytes.Equal(text, part)
}

// LoadWith returns this machine's configuration as it would be with a text of its site, and changes nothing. It returns
// an error if the machine does not accept the text's signature, or if the result is invalid.
func (r *Reader) LoadWith(ctx context.Context, g Given) (*config.Config, error) {
	file, _, err := r.Site()
	if err != nil {
		return nil, err
	}
	text, _, err := g.Kept()
	if err != nil {
		return nil, err
	}
	if err := r.Accepts(g); err != nil && !r.had(text, false) {
		return nil, err
	}
	instead, _, err := Instead(file, text, false)
	if err != nil {
		return nil, err
	}
	return r.Load(ctx, instead)
}

// Instead returns this machine's files as they would be with a text in the place of one, and what has to come into
// [MachineFile], nil if nothing. A machine with a fixed name keeps it.
//
// With the first text that is all of the present one that belongs to this machine alone. Later it is what a person has given
// the machine since, as soon as a text of the site follows.
func Instead(file string, text []byte, alone bool) (files map[string][]byte, own []byte, err error) {
	kept := filepath.Join(filepath.Dir(file), MachineFile)
	files = map[string][]byte{file: text}
	has, err := os.ReadFile(kept)
	if first := errors.Is(err, fs.ErrNotExist); first || err == nil && !alone {
		var present []byte
		if present, err = os.ReadFile(file); err == nil {
			_, own, _, err = config.Own(file, present)
		}
		if err == nil && own != nil {
			own, err = config.Join(has, own)
			has, files[kept] = own, own
		}
	}
	if err == nil && named.Match(has) {
		files[file], err = config.WithoutName(text)
	}
	return files, own, err
}

// named finds a name in what belongs to one machine.
var named = regexp.MustCompile(`(?m)^hostname:`)
