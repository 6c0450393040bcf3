package tiebreaker

import (
	"bufio"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The wall clock of every process jumps independently by hours, forwards and backwards: each etcd, each witness proxy,
// the witness and the writers. The monotonic clock is unaffected. Setting the system clock would disturb the whole
// host, so the binaries are built with a patched package time.
func TestLongTwoNodeEtcd_ToleratesClockJumps(t *testing.T) {
	dir := t.TempDir()
	goroot, err := exec.Command("go", "env", "GOROOT").Output()
	require.NoError(t, err)
	source := filepath.Join(strings.TrimSpace(string(goroot)), "src/time/time.go")
	text, err := os.ReadFile(source)
	require.NoError(t, err)
	const now = "func Now() Time {\n\tsec, nsec, mono := runtimeNow()\n"
	require.Contains(t, string(text), now, "package time reads its clocks in another way")
	jumping := filepath.Join(dir, "time.go")
	require.NoError(t, os.WriteFile(jumping, []byte(strings.Replace(string(text), now, now+"\tsec += jumped(mono)\n", 1)+clockJumpSource), 0o600))
	overlay := filepath.Join(dir, "overlay.json")
	text, err = json.Marshal(map[string]map[string]string{"Replace": {source: jumping}})
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(overlay, text, 0o600))

	t.Setenv("GOFLAGS", os.Getenv("GOFLAGS")+" -overlay="+overlay)
	t.Setenv("TWO_LOGS", dir)
	self := filepath.Join(dir, "self")
	run(t, "go", "test", "-vet=off", "-c", "-o", self, ".")
	out, err := exec.Command(self, "-test.v", "-test.run=^TestLongTwoNodeEtcd_SurvivesLossOfEitherMachine$").CombinedOutput()
	t.Logf("%s", out)
	require.NoError(t, err)
	for _, log := range []string{"a-etcd.log", "b-etcd.log"} {
		back, forwards := countJumps(t, filepath.Join(dir, log))
		t.Logf("%s: the clock jumped back %d times, and forwards %d times", log, back, forwards)
		require.Positive(t, min(back, forwards))
	}
}

// clockJumpSource leaves the clock correct while a process starts and signs its certificates. It then adds an offset of
// up to two days, which changes every few seconds.
const clockJumpSource = `
func jumped(mono int64) int64 {
	if mono-startNano < 5e9 {
		return 0
	}
	return (mono/7e9*19 + startNano/1000) % 48 * 3600
}
`

// countJumps returns how often the timestamps in an etcd log jump by more than half an hour.
func countJumps(t *testing.T, path string) (back, forwards int) {
	file, err := os.Open(path)
	require.NoError(t, err)
	defer file.Close()
	last := time.Time{}
	for lines := bufio.NewScanner(file); lines.Scan(); {
		var line struct {
			At time.Time `json:"ts"`
		}
		if json.Unmarshal(lines.Bytes(), &line) != nil || line.At.IsZero() {
			continue
		}
		switch ahead := line.At.Sub(last); {
		case last.IsZero():
		case ahead < -time.Hour/2:
			back++
		case ahead > time.Hour/2:
			forwards++
		}
		last = line.At
	}
	return back, forwards
}
