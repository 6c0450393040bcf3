package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWithoutAnAgentTheClientSaysWhatToDo(t *testing.T) {
	dir := shortDir(t)
	_, err := Ask(t.Context(), NewClient(dir), GetStatus, nil)
	require.ErrorContains(t, err, "`systemctl status muster` says why")

	// The socket of an agent that was killed.
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(dir, SocketName), Net: "unix"})
	require.NoError(t, err)
	listener.SetUnlinkOnClose(false)
	require.NoError(t, listener.Close())
	_, err = Ask(t.Context(), NewClient(dir), GetStatus, nil)
	require.ErrorContains(t, err, "`systemctl status muster` says why")

	require.ErrorContains(t, NewClient(dir).explain(fmt.Errorf("dial: %w", os.ErrPermission)), "sudo")
	require.ErrorContains(t, NewClient(dir).explain(context.Canceled), "ask the agent")
}

// answers is a server that is not an agent, or one of another version.
func answers(t *testing.T, status int, body string) *Client {
	dir := shortDir(t)
	listener, err := net.Listen("unix", filepath.Join(dir, SocketName))
	require.NoError(t, err)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body)
	})}
	var group sync.WaitGroup
	group.Go(func() { _ = server.Serve(listener) })
	t.Cleanup(func() { _ = server.Close(); group.Wait() })
	c := NewClient(dir)
	t.Cleanup(c.Close)
	return c
}

func TestAnswersThatAreNone(t *testing.T) {
	_, err := Ask(t.Context(), answers(t, http.StatusOK, "<html>"), GetStatus, nil)
	require.ErrorContains(t, err, "read the agent's answer")
	_, err = Ask(t.Context(), answers(t, http.StatusTeapot, "short and stout"), GetStatus, nil)
	require.ErrorContains(t, err, "418")
	_, err = Ask(t.Context(), answers(t, http.StatusForbidden, `{"error":"no","exit":4}`), GetStatus, nil)
	requireExit(t, ExitRefused, err)
	status, err := Ask(t.Context(), answers(t, http.StatusOK, `{"hostname":"n1","newer":true}`), GetStatus, nil)
	require.NoError(t, err)
	require.Equal(t, "n1", status.Hostname)
}

func TestErrorsBecomeExitCodes(t *testing.T) {
	e := &ExitError{Code: ExitUsage, Err: errors.New("x")}
	require.Equal(t, "x", e.Error())
	require.ErrorIs(t, e, e.Err)
}

func TestAnEndlessAnswerIsNotRead(t *testing.T) {
	endless := answers(t, http.StatusOK, `{"hostname":"`+strings.Repeat("x", 2000)+`"}`)
	_, err := Ask(t.Context(), endless, GetStatus, nil)
	require.NoError(t, err)
	endless.most = 1000
	_, err = Ask(t.Context(), endless, GetStatus, nil)
	require.ErrorContains(t, err, "it has more than")
}
