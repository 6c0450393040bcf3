package baselinetest

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
)

// recorder is a test that records its failure. The cases below never stop a test.
type recorder struct {
	testing.TB

	failed  bool
	cleanup func()
}

func (r *recorder) Errorf(string, ...any) { r.failed = true }
func (r *recorder) Failed() bool          { return r.failed }
func (r *recorder) Cleanup(fn func())     { r.cleanup = fn }

// list nests a type, so that the cases also cover fields at depth.
type list[T any] struct {
	Items map[string][]*T `json:"items,omitempty"`
}

func TestFixtures_AcceptOnlyCompatibleChanges(t *testing.T) {
	type original struct {
		Peer netip.Addr `json:"peer,omitzero"`
	}
	type optional struct {
		original

		Port int `json:"port,omitzero"`
	}
	type mandatory struct {
		original

		Ports []int `json:"ports"`
	}
	type renamed struct {
		Peer netip.Addr `json:"address,omitzero"`
	}
	type retyped struct {
		Peer int `json:"peer"`
	}
	for name, c := range map[string]struct {
		check func(*Fixtures)
		fails bool
	}{
		"unchanged":            {func(f *Fixtures) { f.StrictJSON("a", list[original]{}) }, false},
		"added field":          {func(f *Fixtures) { f.JSON("a", list[mandatory]{}) }, false},
		"strict, optional":     {func(f *Fixtures) { f.StrictJSON("a", list[optional]{}) }, false},
		"strict, mandatory":    {func(f *Fixtures) { f.StrictJSON("a", list[mandatory]{}) }, true},
		"renamed field":        {func(f *Fixtures) { f.JSON("a", list[renamed]{}) }, true},
		"retyped field":        {func(f *Fixtures) { f.JSON("a", list[retyped]{}) }, true},
		"removed field":        {func(f *Fixtures) { f.JSON("a", list[struct{}]{}) }, true},
		"renamed format":       {func(f *Fixtures) { f.JSON("b", list[original]{}) }, true},
		"changed frozen bytes": {func(f *Fixtures) { f.Frozen("a", []byte{0xff}) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			t.Setenv(addVariable, "1") // it must not hide a change
			Open(t).JSON("a", list[original]{})
			r := &recorder{TB: t}
			c.check(Open(r))
			r.cleanup()
			require.Equal(t, c.fails, r.failed)
		})
	}
}
