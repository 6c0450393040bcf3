package trial

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"math/bits"
	"os"
	"path/filepath"
	"slices"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/repair"
)

// Guard protects the site's file and [MachineFile] against damage. It uses spares and not the ledger, which cannot be
// opened without the token in those files. The spares are in the state directory, so a reset removes them.
type Guard struct {
	// Dir holds the files. If it is empty, the guard does nothing.
	Dir      string
	StateDir string
	Store    *Store
	// Load is like [Node.Load].
	Load func(ctx context.Context, overlay map[string][]byte) (*config.Config, error)
}

func (g Guard) spares() (all []repair.Spare) {
	if g.Dir == "" {
		return nil
	}
	for _, name := range append([]string{MachineFile}, siteFileNames...) {
		all = append(all, repair.Spare{File: filepath.Join(g.Dir, name), Dir: filepath.Join(g.StateDir, repair.SpareDir)})
	}
	const driveDir = "95_userdata" // holds the copy of a config drive
	for _, name := range []string{MachineFile, "userdata.yaml"} {
		all = append(all, repair.Spare{
			File: filepath.Join(g.Dir, driveDir, name), Dir: filepath.Join(g.StateDir, repair.SpareDir+"-userdata"),
		})
	}
	return all
}

// Keep updates the spares of the files that are not damaged.
func (g Guard) Keep(ctx context.Context) (err error) {
	for _, spare := range g.spares() {
		text, readErr := os.ReadFile(spare.File)
		if readErr == nil && !g.isDamaged(ctx, spare) {
			err = errors.Join(err, spare.Keep(text))
		}
	}
	return err
}

// Restore replaces the damaged files. Call it before the configuration is loaded.
func (g Guard) Restore(ctx context.Context) error {
	journal := repair.Journal{Dir: g.StateDir}
	// With a damaged state, the file would count as edited.
	err := repair.SpareOf(g.Store.path(stateFile)).Restore(journal)
	for _, spare := range g.spares() {
		switch {
		case wasRenamed(spare):
			_ = spare.Remove() // it fails for the missing file, after it has removed the copy
		case g.isDamaged(ctx, spare):
			err = errors.Join(err, spare.Restore(journal))
		}
	}
	return err
}

// wasRenamed reports whether a file is missing, and another in its directory has its content.
func wasRenamed(spare repair.Spare) bool {
	m := spare.Compare()
	if m == nil || !errors.Is(m.Cause, fs.ErrNotExist) {
		return false
	}
	others, _ := filepath.Glob(filepath.Join(filepath.Dir(spare.File), "*.yaml")) // the pattern is valid
	return slices.ContainsFunc(others, func(path string) bool {
		text, err := os.ReadFile(path)
		return err == nil && bytes.Equal(text, m.Copy)
	})
}

// isDamaged tells damage from a new revision, and from root's edit. An edit that leaves the machine unable to start, or
// out of its admins' reach, counts as damage.
func (g Guard) isDamaged(ctx context.Context, spare repair.Spare) bool {
	m := spare.Compare()
	if m == nil || g.isRecorded(m.Found) {
		return false
	}
	if !m.WasWritten || isTruncated(m.Found, m.Copy) {
		return true
	}
	before, err := g.Load(ctx, map[string][]byte{spare.File: m.Copy})
	if err != nil {
		return false // the spare would not help
	}
	now, err := g.Load(ctx, nil)
	switch {
	case err != nil:
		return ctx.Err() == nil
	case now.DisablesRelays(), slices.Equal(before.P2P.Relays, now.P2P.Relays):
		return false
	}
	return len(now.P2P.Relays) == 0 || differsInOneBit(m.Found, m.Copy)
}

// isRecorded reports whether the store has written text.
func (g Guard) isRecorded(text []byte) bool {
	s, err := g.Store.Read()
	if err != nil {
		return false
	}
	versions := []Version{s.Version}
	if s.Trial != nil {
		versions = []Version{s.Trial.Version, s.Trial.PreviousVersion}
	}
	return slices.ContainsFunc(versions, func(v Version) bool { return v.Digest == Digest(text) && !v.IsEdited })
}

// isTruncated reports whether text is empty, or the start of whole up to the middle of a line.
func isTruncated(text, whole []byte) bool {
	rest, isPrefix := bytes.CutPrefix(whole, text)
	endsWithLine := bytes.HasSuffix(text, []byte("\n")) || bytes.HasPrefix(rest, []byte("\n"))
	return len(text) == 0 || (isPrefix && !endsWithLine)
}

func differsInOneBit(a, b []byte) bool {
	if len(a) != len(b) {
		return false
	}
	flipped := 0
	for i := range a {
		flipped += bits.OnesCount8(a[i] ^ b[i])
	}
	return flipped == 1
}
