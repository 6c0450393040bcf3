package connlimit

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"net/http"
	"time"
)

const (
	// askTime is for a whole request, the body included.
	askTime = 10 * time.Second
	// idleTime is for how long a connection waits for the next request; Prometheus asks twice a minute.
	idleTime = 2 * time.Minute
	// MaxRequest bounds a request, its header and its body together, in bytes.
	MaxRequest = 32 << 10

	// takeTime is for a caller to take the next piece of an answer: 9 kB/s are enough.
	takeTime = 30 * time.Second
	// unsent bounds what the kernel keeps of an answer that is not taken, in bytes. By itself it would keep 4 MB.
	unsent = 256 << 10
)

// HTTP returns the server for a [Listener]. It gives the handler whole requests alone, and then as much time as that needs.
// Log gets what callers do wrong, for who looks for it; nil discards.
//
// Who asks wrongly is not told. Package http would answer, and keep the connection for half a second so that the answer
// is read, also when its place is somebody else's by then.
func HTTP(handler http.Handler, log *slog.Logger) *http.Server {
	log = cmp.Or(log, slog.New(slog.DiscardHandler))
	var one http.Protocols
	one.SetHTTP1(true) // where TLS is, HTTP/2 would have hundreds of requests in one place
	return &http.Server{
		Handler: whole(handler), ReadTimeout: askTime, IdleTimeout: idleTime, MaxHeaderBytes: MaxRequest, Protocols: &one,
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			if over, ok := c.(*tls.Conn); ok {
				c = over.NetConn()
			}
			if c, ok := c.(*Conn); ok {
				c.bound()
			}
			return ctx
		},
	}
}

func (c *Conn) bound() {
	c.most, c.take = MaxRequest, takeTime
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		_ = tcp.SetWriteBuffer(unsent) // the connection is gone already if it fails
	}
}

func whole(handler http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			panic(http.ErrAbortHandler)
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		// Else the time for asking would end the request's context while the handler works. A recorder in a test has none.
		_ = http.NewResponseController(w).SetReadDeadline(time.Time{})
		handler.ServeHTTP(w, r)
	}
}
