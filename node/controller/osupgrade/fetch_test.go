package osupgrade

import (
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAFetchGivesWayFromItsFirstMomentAndTheAgentDoesNot(t *testing.T) {
	ask := func(start func(*exec.Cmd) error) []string {
		var said strings.Builder
		cmd := exec.Command("sh", "-c", "nice; cat /proc/self/timerslack_ns")
		cmd.Stdout = &said
		require.NoError(t, start(cmd))
		require.NoError(t, cmd.Wait())
		return strings.Fields(said.String())
	}
	before := ask((*exec.Cmd).Start)
	for range 20 {
		require.Equal(t, []string{strconv.Itoa(politeness), strconv.Itoa(int(timerSlack))}, ask(startPolitely))
		require.Equal(t, before, ask((*exec.Cmd).Start), "the thread that started the fetch is not used again")
	}
}
