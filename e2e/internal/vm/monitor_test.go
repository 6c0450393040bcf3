package vm

import (
	"bufio"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMonitor_SeparatesEventsFromResponses(t *testing.T) {
	client, server := connPair(t)
	m := newMonitor(client)
	responses := []string{
		`{"QMP": {"version": {}}}` + "\n" + `{"return": {}}`,
		`{"event": "RESUME", "timestamp": {}}` + "\n" + `{"return": ""}`,
		`{"return": "Error: no disk can take a snapshot\r\n"}`,
		`{"error": {"class": "CommandNotFound", "desc": "no such command"}}`,
	}
	go func() {
		requests := bufio.NewReader(server)
		for _, a := range responses {
			_, _ = requests.ReadString('\n')
			_, _ = fmt.Fprintln(server, a)
		}
		_, _ = fmt.Fprintln(server, `{"event": "SHUTDOWN", "data": {"guest": true, "reason": "guest-reset"}}`)
		_ = server.Close()
	}()
	_, err := m.execute(t.Context(), "qmp_capabilities", nil)
	require.NoError(t, err)
	require.NoError(t, m.executeHMP(t.Context(), "savevm a"))
	require.ErrorContains(t, m.executeHMP(t.Context(), "savevm a"), "no disk can take a snapshot")
	_, err = m.execute(t.Context(), "x", nil)
	require.ErrorContains(t, err, "no such command")
	<-m.done
	require.Equal(t, "guest-reset", m.reason)
	_, err = m.execute(t.Context(), "quit", nil)
	require.ErrorIs(t, err, ErrOff)
}
