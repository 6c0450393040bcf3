//go:build linux

package process

import (
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestStartLowPriority_AffectsOnlyTheChild(t *testing.T) {
	query := func(start func(*exec.Cmd) error) []string {
		var msg strings.Builder
		cmd := exec.Command("sh", "-c", "nice; cat /proc/self/timerslack_ns")
		cmd.Stdout = &msg
		require.NoError(t, start(cmd))
		require.NoError(t, cmd.Wait())
		return strings.Fields(msg.String())
	}
	before := query((*exec.Cmd).Start)
	for range 20 {
		require.Equal(t, []string{strconv.Itoa(niceValue), strconv.Itoa(int(timerSlack))}, query(startLowPriority))
		require.Equal(t, before, query((*exec.Cmd).Start), "the thread that started the worker is not used again")
	}
}
