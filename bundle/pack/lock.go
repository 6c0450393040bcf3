package pack

import (
	"bytes"
	"errors"
	"io/fs"
	"maps"
	"os"
	"regexp"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/internal/durable"
)

const lockHeader = "# Written by `muster bundle pack`; commit this file. Delete an entry to resolve it again.\n"

// pins is the content of a lock file: what each mutable name referred to when it was first packed.
type pins struct {
	Charts map[string]chartPin `yaml:"charts,omitempty"` // by [ChartSpec.source]
	Images map[string]string   `yaml:"images,omitempty"` // digests, by normalized name
}

// chartPin identifies a downloaded chart.
type chartPin struct {
	Version string `yaml:"version"`
	Digest  string `yaml:"digest"` // of the archive
}

// lockFile is a validated lock file. One that does not exist has no pins.
type lockFile struct {
	pins
	yamlFile
}

func loadLock(path string) (lockFile, error) {
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return lockFile{}, inputError{err}
	}
	return parseLock(path, text)
}

var (
	digestSyntax       = regexp.MustCompile(`^sha256:[0-9a-f]{64}$`)
	chartVersionSyntax = regexp.MustCompile(`^v?\d[\w.+-]*$`)
)

func parseLock(path string, text []byte) (l lockFile, err error) {
	const badDigest = `expected a digest: "sha256:" and 64 hexadecimal digits`
	if l.yamlFile, err = decodeFile(path, text, &l.pins); err != nil {
		return l, err
	}
	for _, source := range slices.Sorted(maps.Keys(l.Charts)) {
		switch pin := l.Charts[source]; {
		case !chartVersionSyntax.MatchString(pin.Version):
			return l, l.at("charts", source, "version").errorf("expected a chart's version, such as 2.4.1")
		case !digestSyntax.MatchString(pin.Digest):
			return l, l.at("charts", source, "digest").errorf(badDigest)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(l.Images)) {
		switch normal, err := bundle.NormalizeName(name); {
		case err != nil:
			return l, l.at("images", name).errorf("%w", err)
		case normal != name: // it would pin nothing
			return l, l.at("images", name).errorf("the image's name must be written in full: %s", normal)
		case !digestSyntax.MatchString(l.Images[name]):
			return l, l.at("images", name).errorf(badDigest)
		}
	}
	return l, nil
}

// update replaces the file's pins. It writes only if they differ, and reports whether it did.
func (l lockFile) update(next pins) (wrote bool, _ error) {
	if maps.Equal(l.Charts, next.Charts) && maps.Equal(l.Images, next.Images) {
		return false, nil
	}
	text, err := next.encode()
	if err != nil {
		return false, err
	}
	return true, durable.WriteFile(l.path, text, 0o644)
}

func (p pins) encode() ([]byte, error) {
	text := bytes.NewBufferString(lockHeader)
	encoder := yaml.NewEncoder(text)
	encoder.SetIndent(2)
	err := errors.Join(encoder.Encode(p), encoder.Close())
	return text.Bytes(), err
}
