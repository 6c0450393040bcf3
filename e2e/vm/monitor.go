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

// monitor speaks QMP with one QEMU: how it ended, and snapshots.
type monitor struct {
	conn      net.Conn
	responses chan qmpMessage
	// done is closed when QEMU has hung up; reason is valid from then on.
	done   chan struct{}
	reason string
	// mu is held during a question: answers come in order.
	mu sync.Mutex
}

// qmpMessage is what QMP sends: a greeting, an answer, or an event.
type qmpMessage struct {
	Return json.RawMessage
	Error  *struct{ Desc string }
	Event  string
	Data   struct{ Reason string }
}

// newMonitor takes a connection that QEMU has just made, and ends with it.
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
			return // QEMU has ended
		}
		switch {
		case msg.Event == "SHUTDOWN":
			m.reason = msg.Data.Reason
		case msg.Return != nil || msg.Error != nil:
			select {
			case m.responses <- msg:
			default: // the one who asked has gone
			}
		}
	}
}

// execute sends a command and returns its answer.
func (m *monitor) execute(ctx context.Context, command string, arguments map[string]any) (json.RawMessage, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	select {
	case <-m.responses: // of one who did not wait for it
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
		return nil, fmt.Errorf("ask QEMU to %s: %w", command, err)
	}
	msg, err := receive(ctx, m.responses, m.done)
	if err != nil {
		return nil, fmt.Errorf("ask QEMU to %s: %w", command, err)
	}
	if msg.Error != nil {
		return nil, fmt.Errorf("ask QEMU to %s: %s", command, msg.Error.Desc)
	}
	return msg.Return, nil
}

// receive waits for an answer: also one that came before QEMU hung up, else ErrOff from then on.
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

// executeHMP runs a command of the monitor that people use. What it prints is an error.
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
