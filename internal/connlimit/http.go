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
	// readTimeout is for a whole request, the body included.
	readTimeout = 10 * time.Second
	// idleTimeout is for how long a connection waits for the next request; Prometheus asks twice a minute.
	idleTimeout = 2 * time.Minute
	// MaxRequestSize bounds a request, its header and its body together, in bytes.
	MaxRequestSize = 32 << 10

	// writeTimeout is for a caller to take the next piece of an answer: 9 kB/s are enough.
	writeTimeout = 30 * time.Second
	// writeBufferSize bounds what the kernel keeps of an answer that is not taken, in bytes. By itself it would keep 4 MB.
	writeBufferSize = 256 << 10
)

// NewHTTPServer returns the server for a [Listener]. It gives the handler whole requests alone, and then as much time as that needs.
// Log gets what callers do wrong, for who looks for it; nil discards.
//
// Who asks wrongly is not told. Package http would answer, and keep the connection for half a second so that the answer
// is read, also when its place is somebody else's by then.
func NewHTTPServer(handler http.Handler, log *slog.Logger) *http.Server {
	log = cmp.Or(log, slog.New(slog.DiscardHandler))
	var protocols http.Protocols
	protocols.SetHTTP1(true) // where TLS is, HTTP/2 would have hundreds of requests in one place
	return &http.Server{
		Handler: bufferBody(handler), ReadTimeout: readTimeout, IdleTimeout: idleTimeout,
		MaxHeaderBytes: MaxRequestSize, Protocols: &protocols,
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			if tlsConn, ok := c.(*tls.Conn); ok {
				c = tlsConn.NetConn()
			}
			if c, ok := c.(*Conn); ok {
				c.applyHTTPLimits()
			}
			return ctx
		},
	}
}

func (c *Conn) applyHTTPLimits() {
	c.readLimit, c.writeTimeout = MaxRequestSize, writeTimeout
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		_ = tcp.SetWriteBuffer(writeBufferSize) // the connection is gone already if it fails
	}
}

func bufferBody(handler http.Handler) http.HandlerFunc {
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
