package vm

import (
	"bufio"
	"context"
	_ "embed"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
)

// agentScript serves commands on the virtio port. It depends only on a shell, coreutils and sysfs, because it also runs
// in deliberately broken images.
//
//go:embed agent.sh
var agentScript string

// guest runs commands through the agent in one boot of a machine.
type guest struct {
	conn net.Conn
	// sem serializes commands: the agent runs one at a time.
	sem     chan struct{}
	lastID  int
	results chan result
	// done is closed when QEMU disconnects.
	done chan struct{}
}

// result is a response from the agent: ID, exit code and base64 output on one line.
type result struct {
	id, code int
	output   []byte
}

// newGuest wraps a new connection from QEMU and reads it until QEMU disconnects.
func newGuest(conn net.Conn) *guest {
	// The response to a cancelled command stays in the channel until the next command.
	g := &guest{conn: conn, sem: make(chan struct{}, 1), results: make(chan result, 1), done: make(chan struct{})}
	go g.read()
	return g
}

func (g *guest) read() {
	defer close(g.done)
	defer g.conn.Close()
	reader := bufio.NewReader(g.conn)
	for {
		line, err := reader.ReadString('\n')
		if err != nil {
			return
		}
		r, err := parseResult(line)
		if err != nil {
			continue // partial output of a killed agent
		}
		select {
		case g.results <- r:
		case <-g.results: // two abandoned responses: keep the newer
			g.results <- r
		}
	}
}

// run runs a script, after waiting for earlier commands and for the agent to start.
func (g *guest) run(ctx context.Context, script string) (string, error) {
	failed := func(err error) error { return fmt.Errorf("run %q in the guest: %w", script, err) }
	select {
	case g.sem <- struct{}{}:
		defer func() { <-g.sem }()
	case <-ctx.Done():
		return "", failed(ctx.Err())
	}
	g.lastID++
	// QEMU buffers the request until the agent opens the port.
	if _, err := g.conn.Write(encodeRequest(g.lastID, script)); err != nil {
		return "", failed(fmt.Errorf("%w (%w)", ErrOff, err))
	}
	for {
		r, err := receive(ctx, g.results, g.done)
		if err != nil {
			return "", failed(err)
		}
		if r.id != g.lastID {
			continue
		}
		if r.code != 0 {
			return string(r.output), &ExitError{Script: script, Code: r.code, Output: string(r.output)}
		}
		return string(r.output), nil
	}
}

func parseResult(line string) (result, error) {
	fields := strings.Fields(line)
	if len(fields) != 2 && len(fields) != 3 {
		return result{}, errors.New("malformed response from the guest agent")
	}
	var r result
	var err error
	if r.id, err = strconv.Atoi(fields[0]); err == nil {
		r.code, err = strconv.Atoi(fields[1])
	}
	if err == nil && len(fields) == 3 {
		r.output, err = base64.StdEncoding.DecodeString(fields[2])
	}
	if err != nil {
		return result{}, fmt.Errorf("decode the guest agent's response: %w", err)
	}
	return r, nil
}

func encodeRequest(id int, script string) []byte {
	return fmt.Appendf(nil, "%d %s\n", id, base64.StdEncoding.EncodeToString([]byte(script)))
}
