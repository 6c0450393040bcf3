package soak

import (
	"encoding/json"
	"errors"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func rows(pairs ...string) (all []decision) {
	for i := 0; i < len(pairs); i += 2 {
		all = append(all, decision{pairs[i], json.RawMessage(pairs[i+1])})
	}
	return all
}

// healthyLedger returns the records of a healthy site with three masters.
func healthyLedger(more ...string) []decision {
	return append(rows("address/a", `{"addr":"10.1.0.1"}`, "name/a", `{"name":"one"}`,
		"role/a", `{"role":"master/ha"}`, "role/b", `{"role":"master/ha"}`, "role/c", `{"role":"master/clusterinit"}`),
		rows(more...)...)
}

func TestSoakCheck_DetectsUnsettledSite(t *testing.T) {
	s := &soak{options: options{size: 3}, history: newHistory()}
	require.ErrorContains(t, s.checkInvariants(healthyLedger("replacement", "{}")), "replacement is still in progress")
	require.ErrorContains(t, s.checkInvariants(healthyLedger()[:4]), "2 masters")
	s.history.records["soak1"] = []string{"192.0.2.1", "192.0.2.21"}
	require.ErrorContains(t, s.checkInvariants(healthyLedger()), "a committed write was lost")
	require.ErrorContains(t, s.checkInvariants(healthyLedger("dns/soak1", `{"a":["192.0.2.2"]}`)), "a committed write was lost")
	require.NoError(t, s.checkInvariants(healthyLedger("dns/soak1", `{"a":["192.0.2.21"]}`)))
}

func TestSoakCheck_DetectsInvariantViolations(t *testing.T) {
	good := healthyLedger()
	for name, bad := range map[string][]decision{
		"another address":  rows("address/a", `{"addr":"10.1.0.2"}`),
		"an address twice": rows("address/b", `{"addr":"10.1.0.1"}`),
		"another name":     rows("address/a", `{"addr":"10.1.0.1"}`, "name/a", `{"name":"two"}`),
		"a name twice": rows(
			"address/a", `{"addr":"10.1.0.1"}`, "name/a", `{"name":"one"}`, "name/b", `{"name":"one"}`,
		),
		"too many masters": rows("role/a", `{"role":"master/ha"}`, "role/b", `{"role":"master/ha"}`, "role/c",
			`{"role":"master/ha"}`, "role/d", `{"role":"master/clusterinit"}`),
		"a record not JSON":  rows("address/a", `nothing`),
		"a record of a kind": rows("role/a", `[]`),
	} {
		t.Run(name, func(t *testing.T) {
			s := &soak{options: options{size: 3}, history: newHistory()}
			require.NoError(t, s.checkInvariants(good))
			require.NoError(t, s.checkInvariants(good))
			var violation *invariantError
			require.True(t, errors.As(s.checkInvariants(bad), &violation))
		})
	}
}

func TestSoakCheck_LetsOnlyReinstalledMachineTakeOverName(t *testing.T) {
	for machine, isViolation := range map[string]bool{"n4": false, "n5": true} {
		s := &soak{options: options{size: 3}, history: newHistory()}
		s.history.machine = map[string]string{"old": "n4", "new": machine}
		require.NoError(t, s.checkInvariants(healthyLedger("name/old", `{"name":"four"}`, "name/new", `{"name":"five"}`)))
		err := s.checkInvariants(healthyLedger("name/new", `{"name":"four"}`))
		var violation *invariantError
		require.Equal(t, isViolation, errors.As(err, &violation), "%s: %v", machine, err)
	}
}

func TestFindLeaks_ReportsGrowthBeyondSlack(t *testing.T) {
	before := usage{Goroutines: 150, Files: 40, Memory: 45e6, State: 1 << 20, StateFiles: 20}
	require.Empty(t, findLeaks(before, before))
	now := before
	now.Goroutines += 5
	require.Empty(t, findLeaks(before, now))
	now = usage{Goroutines: 1000, Files: 400, Memory: 450e6, State: 1 << 30, StateFiles: 200}
	require.Len(t, findLeaks(before, now), 5)
}

func TestEditExample_FindsItsPlaces(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS("../../docs/examples/shop")))
	require.NoError(t, editExample(dir, pair{version: "v2"}, "false"))
	require.NoError(t, editExample(dir, pair{version: "v3"}, "till"))
}
