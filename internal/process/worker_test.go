//go:build linux

package process

import (
	"bufio"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"log"
	"net"
	"os"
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

// socketEnv names the socket on which a test watches its worker.
const socketEnv = "PROCESS_TEST_SOCKET"

// TestMain lets the test binary act as a worker, or as the parent of one.
func TestMain(m *testing.M) {
	var err error
	switch os.Args[len(os.Args)-1] {
	case "worker":
		err = serveUntilCancelled()
	case "parent":
		err = RunWorker(context.Background(), "worker", []byte("request"), func([]byte) error { return nil })
	case "flood":
		_, err = os.Stdout.Write(make([]byte, 2*maxLineSize))
	default:
		os.Exit(m.Run())
	}
	if err != nil {
		log.Fatal(err)
	}
}

// serveUntilCancelled connects to the test. After its cancellation, it sends its request and its OOM score adjustment.
func serveUntilCancelled() error {
	ctx, request, err := EnterWorker(context.Background())
	if err != nil {
		return err
	}
	test, err := net.Dial("unix", os.Getenv(socketEnv))
	if err != nil {
		return err
	}
	<-ctx.Done()
	fmt.Println("cleaning up") // a broken pipe if the parent is dead
	score, err := os.ReadFile("/proc/self/oom_score_adj")
	if err != nil {
		return err
	}
	_, err = test.Write(append(request, score...))
	return err
}

func listenForWorker(t *testing.T) net.Listener {
	listener, err := net.Listen("unix", "@"+rand.Text())
	require.NoError(t, err)
	t.Cleanup(func() { listener.Close() })
	t.Setenv(socketEnv, listener.Addr().String())
	return listener
}

// requireCleanup waits for a worker, calls stop, and requires that the worker runs to its end.
func requireCleanup(t *testing.T, listener net.Listener, stop func()) {
	worker, err := listener.Accept()
	require.NoError(t, err)
	defer worker.Close()
	stop()
	sent, err := io.ReadAll(worker)
	require.NoError(t, err)
	require.Equal(t, "request\n1000\n", string(sent))
}

func TestRunWorker_LetsCancelledWorkerCleanUp(t *testing.T) {
	listener := listenForWorker(t)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- RunWorker(ctx, "worker", []byte("request"), func([]byte) error { return nil }) }()
	requireCleanup(t, listener, cancel)
	require.ErrorIs(t, <-done, context.Canceled)
}

func TestEnterWorker_CleansUpWhenTheParentDies(t *testing.T) {
	listener := listenForWorker(t)
	parent, err := selfCommand(t.Context(), nil, "parent")
	require.NoError(t, err)
	require.NoError(t, parent.Start())
	requireCleanup(t, listener, func() {
		require.NoError(t, parent.Process.Kill())
		require.Error(t, parent.Wait())
	})
}

func TestRunWorker_BoundsTheLineLength(t *testing.T) {
	require.ErrorIs(t, RunWorker(t.Context(), "flood", nil, nil), bufio.ErrTooLong)
}
