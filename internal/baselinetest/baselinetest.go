// Package baselinetest checks a package's files, records and messages against fixtures that the baseline's code wrote
// (docs/reference/release.md#compatibility).
//
// A package lists its formats in baseline_test.go, which must not depend on other test files. The fixtures are in
// testdata/baseline.txt, one per line: a name, a tab, and JSON or a quoted Go string. They hold only sample values. A
// name starts with "record", "file" or "protocol" and the item in e2e/repo/testdata/surface.txt, if that lists it.
//
// e2e/fixtures/baseline/update replaces all fixtures at a release. In between, tests with MUSTER_ADD_FIXTURES=1 add those of new
// formats, and never change one.
package baselinetest

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Path is the file with a package's fixtures, relative to the package.
const Path = "testdata/baseline.txt"

const addVariable = "MUSTER_ADD_FIXTURES"

// Fixtures are the fixtures of one package.
type Fixtures struct {
	t      testing.TB
	saved  map[string]string
	loaded map[string]bool
}

// Open reads the fixtures of the package under test. The test fails unless it loads all of them, because a renamed file
// or protocol is as incompatible as a renamed field.
func Open(t testing.TB) *Fixtures {
	t.Helper()
	f := &Fixtures{t: t, saved: map[string]string{}, loaded: map[string]bool{}}
	text, err := os.ReadFile(Path)
	if !errors.Is(err, fs.ErrNotExist) {
		require.NoError(t, err)
	}
	for line := range strings.Lines(string(text)) {
		name, content, _ := strings.Cut(strings.TrimSpace(line), "\t")
		if strings.HasPrefix(content, `"`) {
			content, err = strconv.Unquote(content)
			require.NoError(t, err, name)
		}
		f.saved[name] = content
	}
	t.Cleanup(func() {
		for name := range f.saved {
			if !t.Failed() && !f.loaded[name] {
				t.Errorf("the baseline has %q, which this version does not load", name)
			}
		}
	})
	return f
}

// Load returns what the baseline wrote under a name, for the caller to decode. current is what this version writes.
func (f *Fixtures) Load(name string, current []byte) []byte {
	f.t.Helper()
	if _, exists := f.saved[name]; !exists {
		require.NotEmpty(f.t, os.Getenv(addVariable),
			"%q has no fixture. If the format is new, run this test with %s=1.", name, addVariable)
		f.saved[name] = string(current)
		f.save()
	}
	f.loaded[name] = true
	return []byte(f.saved[name])
}

func (f *Fixtures) save() {
	var text []byte
	for _, name := range slices.Sorted(maps.Keys(f.saved)) {
		content := f.saved[name]
		if !json.Valid([]byte(content)) || content[0] == '"' || strings.Contains(content, "\n") {
			content = strconv.QuoteToASCII(content)
		}
		text = fmt.Appendf(text, "%s\t%s\n", name, content)
	}
	require.NoError(f.t, os.MkdirAll(filepath.Dir(Path), 0o755))
	require.NoError(f.t, os.WriteFile(Path, text, 0o644))
}

// Frozen checks that this version encodes a sample exactly as the baseline did.
func (f *Fixtures) Frozen(name string, current []byte) {
	f.t.Helper()
	assert.Equal(f.t, f.Load(name, current), current, "%s differs from the baseline's", name)
}

// JSON checks the type of value. The baseline wrote it with every field set, and each of those must survive decoding
// and encoding. Fields can therefore be added, but not renamed, retyped or removed.
func (f *Fixtures) JSON(name string, value any) {
	f.t.Helper()
	sample, decoded := reflect.New(reflect.TypeOf(value)), reflect.New(reflect.TypeOf(value)).Interface()
	fill(sample.Elem(), nil)
	old := f.Load(name, f.encode(name, sample.Interface()))
	if assert.NoError(f.t, json.Unmarshal(old, decoded), name) {
		lost := missing("", f.parse(old), f.parse(f.encode(name, decoded)))
		assert.Empty(f.t, lost, "%s loses these fields of the baseline's", name)
	}
}

// StrictJSON is like JSON, for a type whose readers reject unknown fields. A new field must be omitted if unset.
func (f *Fixtures) StrictJSON(name string, value any) {
	f.t.Helper()
	f.JSON(name, value)
	old, decoded := []byte(f.saved[name]), reflect.New(reflect.TypeOf(value)).Interface()
	if json.Unmarshal(old, decoded) == nil {
		added := missing("", f.parse(f.encode(name, decoded)), f.parse(old))
		assert.Empty(f.t, added, "the baseline rejects these fields of %s; use omitzero", name)
	}
}

func (f *Fixtures) encode(name string, value any) []byte {
	f.t.Helper()
	text, err := json.Marshal(value)
	require.NoError(f.t, err, name)
	return text
}

func (f *Fixtures) parse(text []byte) (tree any) {
	require.NoError(f.t, json.Unmarshal(text, &tree))
	return tree
}

// missing returns the paths of the values in the parsed JSON want that are absent or different in have.
func missing(path string, want, have any) (paths []string) {
	switch want := want.(type) {
	case map[string]any:
		if have, same := have.(map[string]any); same {
			for _, key := range slices.Sorted(maps.Keys(want)) {
				if other, exists := have[key]; exists {
					paths = append(paths, missing(path+"."+key, want[key], other)...)
				} else {
					paths = append(paths, path+"."+key)
				}
			}
			return paths
		}
	case []any:
		if have, same := have.([]any); same && len(have) == len(want) {
			for i := range want {
				paths = append(paths, missing(path+"[]", want[i], have[i])...)
			}
			return paths
		}
	default:
		if want == have {
			return nil
		}
	}
	return []string{path}
}
