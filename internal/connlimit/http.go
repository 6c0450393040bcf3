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
	// readTimeout bounds reading a whole request, including the body.
	readTimeout = 10 * time.Second
	// idleTimeout is how long a connection waits for the next request. Prometheus scrapes twice a minute.
	idleTimeout = 2 * time.Minute
	// MaxRequestSize bounds a request, its header and its body together, in bytes.
	MaxRequestSize = 32 << 10

	// writeTimeout bounds each write of a response. A client that reads 9 kB/s is fast enough.
	writeTimeout = 30 * time.Second
	// writeBufferSize bounds the kernel's buffer for an unread response, in bytes. By default it grows to 4 MB.
	writeBufferSize = 256 << 10
)

// NewHTTPServer returns a server for a [Listener]. It calls handler only with complete requests, and does not limit the
// handler's run time. Client errors go to log at debug level; a nil log discards them.
//
// A bad request gets no response. net/http would respond and keep the connection open for half a second so that the
// client can read it, even if the connection has been evicted by then.
func NewHTTPServer(handler http.Handler, log *slog.Logger) *http.Server {
	log = cmp.Or(log, slog.New(slog.DiscardHandler))
	var protocols http.Protocols
	protocols.SetHTTP1(true) // over TLS, HTTP/2 would allow hundreds of requests per slot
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
		_ = tcp.SetWriteBuffer(writeBufferSize) // fails only if the connection is closed
	}
}

// Detach frees the slot of a hijacked connection, and lifts its read limit and TCP keepalives. The caller must then
// limit the connection itself. No Read may be in progress.
func Detach(hijacked net.Conn) {
	if tlsConn, ok := hijacked.(*tls.Conn); ok {
		hijacked = tlsConn.NetConn()
	}
	c, ok := hijacked.(*Conn)
	if !ok {
		return
	}
	c.releaseOnce.Do(c.slot.Release)
	c.readLimit = 0
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		_ = tcp.SetKeepAlive(false) // fails only if the connection is closed
	}
}

func bufferBody(handler http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			panic(http.ErrAbortHandler)
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		// Otherwise the read timeout would cancel the request's context while the handler runs. Test recorders have no
		// deadline.
		_ = http.NewResponseController(w).SetReadDeadline(time.Time{})
		handler.ServeHTTP(w, r)
	}
}
