package founding

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// A corrupt state file that still parses must not crash the agent later.
func FuzzState(f *testing.F) {
	founded := testCertificate()
	state, err := json.Marshal(diskState{
		Version:  stateVersion,
		Attempts: []attemptState{{Genesis: founded.Genesis, Promise: &founded.Promises[0]}},
		outcomes: outcomes{Founded: &founded},
	})
	require.NoError(f, err)
	f.Add(state)
	f.Fuzz(func(t *testing.T, text []byte) {
		path := filepath.Join(t.TempDir(), stateFile)
		require.NoError(t, os.WriteFile(path, text, 0o600))
		if state, err := readState(path); err == nil {
			m := newMachine(machineConfig{
				Self: simIDs[1], Incarnation: "00000000000000bb", Sign: simSign(simIDs[1]), Verify: simVerify,
				Ticks: simTicks,
			}, state)
			m.Tick(nil, nil)
			m.Step(simIDs[0], message{Kind: kindPromiseRequest, Site: founded.Genesis.Site, Genesis: &founded.Genesis})
			require.NoError(t, m.Output().Err)
		}
	})
}
