package relay

import (
	"encoding/json"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"github.com/gorilla/websocket"

	"github.com/muster-edge/muster/internal/sanitize"
)

// readBufferSize is small because each idle connection keeps its buffer. TLS buffers whole records anyway.
const readBufferSize = 512

// writeBuffers is shared, so that an idle connection has no write buffer.
var writeBuffers sync.Pool

// conn is a WebSocket. It first carries one JSON value per message, and then a byte stream. Writes have a fixed timeout
// and ignore deadlines.
type conn struct {
	net.Conn // for addresses, read deadlines and Close
	ws       *websocket.Conn
	// idleTimeout bounds each Read if it is set.
	idleTimeout time.Duration

	message io.Reader // the unread part of the current message
	readErr error
	writeMu sync.Mutex
}

func newConn(ws *websocket.Conn) *conn { return &conn{Conn: ws.NetConn(), ws: ws} }

// send writes v as one message.
func (c *conn) send(v any) error {
	text, err := json.Marshal(v)
	if err == nil {
		_, err = c.Write(text)
	}
	return err
}

// receive reads one message of at most limit bytes into v.
func (c *conn) receive(v any, limit int) error {
	_, message, err := c.ws.NextReader()
	if err != nil {
		return err
	}
	return decode(message, v, limit)
}

// decode reads r to its end. It ignores unknown fields, and sanitizes strings because they may be shown to users.
func decode(r io.Reader, v any, limit int) error {
	text, err := io.ReadAll(io.LimitReader(r, int64(limit)+1))
	if err != nil {
		return err
	}
	if len(text) > limit {
		return errTooLong
	}
	return json.Unmarshal(sanitize.JSON(text, sanitize.Line), v)
}

func (c *conn) Read(b []byte) (n int, err error) {
	if c.idleTimeout > 0 {
		_ = c.SetReadDeadline(time.Now().Add(c.idleTimeout)) // if it fails, so does the read
	}
	for n == 0 && len(b) > 0 && c.readErr == nil {
		if c.message == nil {
			_, c.message, c.readErr = c.ws.NextReader()
			continue
		}
		if n, c.readErr = c.message.Read(b); errors.Is(c.readErr, io.EOF) {
			c.message = nil
			c.readErr = nil
		}
	}
	if websocket.IsCloseError(c.readErr, websocket.CloseNormalClosure, websocket.CloseAbnormalClosure) {
		return n, io.EOF
	}
	return n, c.readErr
}

func (c *conn) Write(b []byte) (int, error) {
	c.writeMu.Lock()
	defer c.writeMu.Unlock()
	_ = c.ws.SetWriteDeadline(time.Now().Add(pingTimeout)) // never fails
	if err := c.ws.WriteMessage(websocket.BinaryMessage, b); err != nil {
		return 0, err
	}
	return len(b), nil
}
