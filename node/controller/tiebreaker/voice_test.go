package tiebreaker

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/witness"
)

// TestMain makes this program the process that speaks for the third member, where a [Speaker] starts it as one.
func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == SpeakerCommand {
		if err := ServeSpeaker(context.Background(), "/nowhere/", os.Args[2]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

func TestTheThirdMemberIsSpokenForWhileAgentsComeAndGo(t *testing.T) {
	place, err := witness.EmbeddedSpec([]byte("secret"), "192.0.2.1:4849")
	require.NoError(t, err)
	dir := t.TempDir()
	agent := func() *Speaker { return &Speaker{Dir: dir, Log: slog.New(slog.DiscardHandler)} }

	first := agent()
	require.NoError(t, first.Speak(3, place, []byte("ballot")))
	process := first.child
	require.True(t, lives(process))
	require.NoError(t, first.Speak(3, place, []byte("ballot")))
	require.Equal(t, process, first.child)
	next := agent()
	require.NoError(t, next.Speak(3, place, []byte("ballot")))
	require.Zero(t, next.child, "the process of the agent before goes on")

	require.NoError(t, next.Speak(4, place, []byte("ballot")), "another third member")
	require.True(t, lives(next.child))
	ends(t, process)

	require.NoError(t, agent().End())
	require.NoError(t, agent().End())
	ends(t, next.child)
	log, err := os.ReadFile(filepath.Join(dir, speakerLog))
	require.NoError(t, err)
	require.NotContains(t, string(log), "by hand")
}

// lives tells whether a process does; a zombie does not.
func lives(pid int) bool {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return err == nil && !strings.Contains(string(text), ") Z ")
}

func ends(t *testing.T, pid int) {
	t.Helper()
	require.Eventually(t, func() bool { return !lives(pid) }, time.Minute, 20*time.Millisecond)
}
