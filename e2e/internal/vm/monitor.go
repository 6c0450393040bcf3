package vm

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"sync"
)

// monitor is a QMP client for one QEMU process. It provides the exit reason and snapshots.
type monitor struct {
	conn      net.Conn
	responses chan qmpMessage
	// done is closed when QEMU disconnects; reason is valid from then on.
	done   chan struct{}
	reason string
	// mu is held during a request, because responses are matched by order.
	mu sync.Mutex
}

// qmpMessage is a QMP greeting, response or event.
type qmpMessage struct {
	Return json.RawMessage
	Error  *struct{ Desc string }
	Event  string
	Data   struct{ Reason string }
}

// newMonitor wraps a new connection from QEMU and reads it until it closes.
func newMonitor(conn net.Conn) *monitor {
	m := &monitor{conn: conn, responses: make(chan qmpMessage, 1), done: make(chan struct{})}
	go m.read()
	return m
}

func (m *monitor) read() {
	defer close(m.done)
	defer m.conn.Close()
	decoder := json.NewDecoder(bufio.NewReader(m.conn))
	for {
		var msg qmpMessage
		if err := decoder.Decode(&msg); err != nil {
			return // QEMU has exited
		}
		switch {
		case msg.Event == "SHUTDOWN":
			m.reason = msg.Data.Reason
		case msg.Return != nil || msg.Error != nil:
			select {
			case m.responses <- msg:
			default: // the caller gave up
			}
		}
	}
}

// execute sends a command and returns its response.
func (m *monitor) execute(ctx context.Context, command string, arguments map[string]any) (json.RawMessage, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	select {
	case <-m.responses: // discard an abandoned response
	default:
	}
	req := map[string]any{"execute": command}
	if arguments != nil {
		req["arguments"] = arguments
	}
	raw, err := json.Marshal(req)
	if err == nil {
		if _, err = m.conn.Write(append(raw, '\n')); err != nil {
			err = fmt.Errorf("%w (%w)", ErrOff, err)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("QMP command %s: %w", command, err)
	}
	msg, err := receive(ctx, m.responses, m.done)
	if err != nil {
		return nil, fmt.Errorf("QMP command %s: %w", command, err)
	}
	if msg.Error != nil {
		return nil, fmt.Errorf("QMP command %s: %s", command, msg.Error.Desc)
	}
	return msg.Return, nil
}

// receive waits for a response. After QEMU disconnects, it returns a buffered response if there is one, and ErrOff
// otherwise.
func receive[A any](ctx context.Context, responses <-chan A, done <-chan struct{}) (A, error) {
	var none A
	select {
	case msg := <-responses:
		return msg, nil
	case <-done:
	case <-ctx.Done():
		return none, ctx.Err()
	}
	select {
	case msg := <-responses:
		return msg, nil
	default:
		return none, ErrOff
	}
}

// executeHMP runs a human monitor command and treats any output as an error.
func (m *monitor) executeHMP(ctx context.Context, line string) error {
	raw, err := m.execute(ctx, "human-monitor-command", map[string]any{"command-line": line})
	if err != nil {
		return err
	}
	var printed string
	if err := json.Unmarshal(raw, &printed); err != nil {
		return fmt.Errorf("%s: %w", line, err)
	}
	if printed != "" {
		return errors.New(line + ": " + printed)
	}
	return nil
}
