package fleet

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/apitest"
)

func failing(name api.CheckName, subjects ...string) []api.Check {
	return []api.Check{{Name: name, State: api.CheckFailing, Subjects: subjects}}
}

func TestHealth_IsWorseIfCheckOrSubjectNoLongerPasses(t *testing.T) {
	disks := func(subjects ...string) []api.Check { return failing(api.CheckDisks, subjects...) }
	interrupted := []api.Check{{Name: api.CheckDisks, State: api.CheckInterrupted}}
	for name, c := range map[string]struct {
		before, after []api.Check
		isWorse       bool
	}{
		"a check fails":         {nil, disks("a"), true},
		"a check expires":       {nil, []api.Check{{Name: api.CheckDisks, State: api.CheckUnknown}}, true},
		"fewer subjects":        {disks("a", "b"), disks("b"), false},
		"another subject":       {disks("a"), disks("b"), true},
		"now the whole site":    {disks("a"), disks(), true},
		"the whole site before": {disks(), disks("a"), false},
		"the backup":            {nil, failing(api.CheckBackup), false},
		"the revision":          {nil, failing(api.CheckRevision), false},
		"interrupted":           {nil, interrupted, false},
		"interrupted before":    {interrupted, disks(), true},
	} {
		before := apitest.Health(c.before...).Failures()
		assert.Equal(t, c.isWorse, len(apitest.Health(c.after...).Regressions(before)) > 0, name)
	}
}

func TestBoundedHealth_LimitsWhatASiteSends(t *testing.T) {
	require.Equal(t, apitest.Health(), boundedHealth(apitest.Health()))
	huge := api.Check{State: "invented", Subjects: make([]string, 1000)}
	want := api.Check{State: api.CheckUnknown, Subjects: make([]string, api.MaxSubjects)}
	got := boundedHealth(api.Health{Checks: slices.Repeat([]api.Check{huge}, 1000), Workloads: make([]api.Workload, 1)})
	require.Equal(t, api.Health{Checks: slices.Repeat([]api.Check{want}, maxChecks)}, got)
}

func TestStates_IncludeEveryVerdict(t *testing.T) {
	for _, verdict := range api.SiteVerdicts {
		require.Contains(t, States, State(verdict))
	}
}
