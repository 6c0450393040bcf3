package rollout

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCheck_AuthorizesChangesByRole(t *testing.T) {
	coordinator, master, worker := Author{"c", true, true}, Author{"m", true, false}, Author{"w", false, false}
	v2 := Image{Digest: "d2", Version: "v2"}
	before := Apply(State{}, Start{Target: v2, Revision: "1"}, MarkStaged{}, grantUpgrade("w", v2), grantUpgrade("m", v2),
		Hold{"w", HoldInfo{Reason: byUser("a person said so")}})
	for _, c := range []struct {
		what    string
		change  Decision
		allowed []Author
	}{
		{"another target", Start{Target: Image{Digest: "d3"}, Revision: "2"}, []Author{coordinator, master}},
		{"a pause", Hold{"", HoldInfo{Reason: byUser("stop")}}, []Author{coordinator, master}},
		{"that the worker stays as it is", Hold{"w", HoldInfo{Reason: byUser("by hand")}}, []Author{coordinator, master, worker}},
		{"that the other worker does", Hold{"x", HoldInfo{Reason: byUser("by hand")}}, []Author{coordinator, master}},
		{"that the worker moves again", Resume{"w"}, []Author{coordinator, master}},
		{"an undo", Undo{}, []Author{coordinator, master}},
		{"a lease", grantUpgrade("x", v2), []Author{coordinator}},
		{"the end of one", ReleaseLease{"w"}, []Author{coordinator}},
		{"that the worker restarts", BeginRestart{"w", 1}, []Author{coordinator, worker}},
		{"that the master does", BeginRestart{"m", 2}, []Author{coordinator, master}},
	} {
		for _, by := range []Author{coordinator, master, worker} {
			err := Check(before, Apply(before, c.change), by)
			if slices.Contains(c.allowed, by) {
				require.NoError(t, err, "%s may decide %s", by.ID, c.what)
			} else {
				require.Error(t, err, "%s must not decide %s", by.ID, c.what)
			}
		}
	}
	older := before.clone()
	older.Fence = 0
	require.Error(t, Check(before, older, coordinator), "fences only grow")
}
