package witness

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity/identitytest"
)

// hostileServer is a malicious witness that has the right key.
type hostileServer struct {
	Spec
	held atomic.Int32 // open connections
}

func newHostileServer(t *testing.T, resp func(net.Conn, *tls.Config)) *hostileServer {
	t.Helper()
	s := &Server{cfg: Config{Key: identitytest.FromSeed(t, 100)}}
	certificate, err := s.certificate()
	require.NoError(t, err)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	h := &hostileServer{}
	h.Spec, err = NewSpec(s.cfg.Key, listener.Addr().String())
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	all.Go(func() {
		for {
			c, err := listener.Accept()
			if err != nil {
				return
			}
			h.held.Add(1)
			all.Go(func() {
				defer h.held.Add(-1)
				defer context.AfterFunc(ctx, func() { _ = c.Close() })()
				resp(c, &tls.Config{Certificates: []tls.Certificate{certificate}})
				_ = c.Close() // the client may have closed it
			})
		}
	})
	t.Cleanup(func() { cancel(); _ = listener.Close(); all.Wait() })
	return h
}

// respondWith returns a handler that responds to every request with text.
func respondWith(text string) func(net.Conn, *tls.Config) {
	return func(plain net.Conn, config *tls.Config) {
		c := tls.Server(plain, config)
		for in := bufio.NewReader(c); ; {
			r, err := http.ReadRequest(in)
			if err == nil {
				_, err = io.Copy(io.Discard, r.Body)
			}
			if err == nil {
				_, err = io.WriteString(c, text)
			}
			if err != nil {
				return
			}
		}
	}
}

func withBody(status, body string) string {
	return fmt.Sprintf("HTTP/1.1 %s\r\nContent-Length: %d\r\n\r\n%s", status, len(body), body)
}

func TestWitnessClient_RejectsMaliciousResponses(t *testing.T) {
	otherClient, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, otherClient.(*net.TCPListener).SetDeadline(time.Now().Add(time.Millisecond)))
		_, err := otherClient.Accept()
		require.ErrorIs(t, err, os.ErrDeadlineExceeded, "no other server was contacted")
		require.NoError(t, otherClient.Close())
	})
	elsewhere := "Location: http://" + otherClient.Addr().String() + "/\r\nContent-Length: 0\r\n\r\n"
	for name, c := range map[string]struct {
		answer func(net.Conn, *tls.Config)
		want   string
	}{
		"it sends the master elsewhere":                 {respondWith("HTTP/1.1 302 Found\r\n" + elsewhere), "302 Found"},
		"it sends the master elsewhere with its secret": {respondWith("HTTP/1.1 307 Temporary Redirect\r\n" + elsewhere), "307"},
		"nonsense":                  {respondWith("nonsense\r\n\r\n"), "malformed"},
		"half an answer":            {respondWith(withBody("200 OK", `{"granted":true,"term":`)), "unexpected end"},
		"an answer without end":     {respondWith(withBody("200 OK", strings.Repeat(" ", 1<<20))), "unexpected end"},
		"a header without end":      {respondWith("HTTP/1.1 200 OK\r\nX: " + strings.Repeat("x", 1<<20)), "exceeded"},
		"terminal escape sequences": {respondWith(withBody("500 No", "\x1b[2Jall is well\nreally")), "[2Jall is well really"},
		"the last term, after which nobody can be elected": {respondWith(withBody("200 OK", fmt.Sprintf(`{"votes":[{"term":%d}]}`, uint64(math.MaxUint64)))), "reports term"},
		"one byte a second": {func(plain net.Conn, config *tls.Config) {
			c := tls.Server(plain, config)
			if _, err := http.ReadRequest(bufio.NewReader(c)); err != nil { // an unsolicited response would close the connection
				return
			}
			for _, b := range []byte(withBody("200 OK", `{"granted":true}`)) {
				if _, err := c.Write([]byte{b}); err != nil {
					return
				}
				time.Sleep(time.Second)
			}
		}, "deadline exceeded"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			client := NewClient(newHostileServer(t, c.answer).Spec, Credential{})
			defer client.Close()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			a, err := client.Do(ctx, ledgerRequest(OpVote, masterA, 1, 0))
			require.ErrorContains(t, err, c.want)
			require.NotContains(t, err.Error(), "\x1b")
			require.Zero(t, a)
		})
	}
	t.Run("a silent witness times out", func(t *testing.T) {
		t.Parallel()
		h := newHostileServer(t, func(plain net.Conn, _ *tls.Config) { _, _ = io.Copy(io.Discard, plain) })
		client := NewClient(h.Spec, Credential{})
		defer client.Close()
		for range 20 {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
			_, err := client.Do(ctx, ledgerRequest(OpLead, masterA, 1, 0))
			cancel()
			require.ErrorIs(t, err, context.DeadlineExceeded)
		}
		require.Eventually(t, func() bool { return h.held.Load() == 0 }, time.Minute, 10*time.Millisecond)
	})
}
