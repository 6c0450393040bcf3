package node

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/server/webhook"
	"github.com/muster-edge/muster/p2p/identity"
)

// maxEvents is how many events a node keeps.
const maxEvents = 500

// eventLog keeps the most recent events. It appends them to a file, which it rewrites at twice maxEvents. An event that
// a power cut truncated is dropped at the next start.
type eventLog struct {
	notifier *webhook.Notifier // receives each event, if it is set

	// Only the functions that writes runs use the fields below it.
	writes durable.Queue
	path   string
	file   *os.File
	lines  int

	mu        sync.Mutex
	events    []api.Event
	unwritten int // how many of the last events are not in the file
}

// openEventLog loads the readable events from path. If the file cannot be written, it returns an error and a usable
// in-memory log, because a disk problem must not prevent the node from starting.
func openEventLog(path string) (*eventLog, error) {
	l := &eventLog{path: path}
	if f, err := os.Open(path); err == nil {
		lines := bufio.NewScanner(f)
		for lines.Scan() {
			var e api.Event
			if json.Unmarshal(lines.Bytes(), &e) == nil {
				l.events = append(l.events, e)
			}
		}
		_ = f.Close()
	}
	return l, l.rewrite()
}

// add records an event. It ignores write errors, such as a full or hung disk.
func (l *eventLog) add(kind, what, reason string, conditions ...condition.Report) {
	e := api.Event{Time: time.Now().UTC(), Kind: kind, Message: what, Reason: reason, Conditions: conditions}
	if l.notifier != nil {
		l.notifier.Enqueue(e)
	}
	l.mu.Lock()
	l.events = append(l.events, e)
	l.unwritten++
	if len(l.events) > 2*maxEvents {
		l.trim() // even if the file cannot be written
	}
	l.mu.Unlock()
	_ = l.writes.Do(l.flush)
}

// flush appends the unwritten events to the file.
func (l *eventLog) flush() error {
	l.mu.Lock()
	events := slices.Clone(l.events[max(0, len(l.events)-l.unwritten):])
	l.unwritten = 0
	l.mu.Unlock()
	if l.lines >= 2*maxEvents && l.rewrite() == nil {
		return nil
	}
	for _, e := range events {
		if err := json.NewEncoder(l.file).Encode(e); err != nil { // also without a file
			return err
		}
		l.lines++
	}
	return nil
}

func (l *eventLog) rewrite() error {
	l.mu.Lock()
	l.trim()
	events := slices.Clone(l.events)
	l.unwritten = 0
	l.mu.Unlock()
	var data []byte
	for _, e := range events {
		line, err := json.Marshal(e)
		if err != nil {
			return fmt.Errorf("write events: %w", err)
		}
		data = append(append(data, line...), '\n')
	}
	if err := durable.WriteFile(l.path, data, 0o600); err != nil {
		return fmt.Errorf("write events: %w", err)
	}
	f, err := os.OpenFile(l.path, os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("write events: %w", err)
	}
	if l.file != nil {
		_ = l.file.Close() // its content is in the new file
	}
	l.file, l.lines = f, len(events)
	return nil
}

// trim drops old events in excess of maxEvents.
func (l *eventLog) trim() {
	if len(l.events) > maxEvents {
		l.events = webhook.TrimByKind(l.events, maxEvents, func(e api.Event) string { return e.Kind })
	}
}

func (l *eventLog) list() []api.Event {
	l.mu.Lock()
	defer l.mu.Unlock()
	return append([]api.Event(nil), l.events...)
}

func (l *eventLog) close() error { return l.writes.Do(l.closeFile) }

func (l *eventLog) closeFile() error {
	if l.file == nil {
		return nil
	}
	err := l.file.Close()
	l.file = nil
	return err
}

// identityMessage returns the message of the event that the agent records each time it starts.
func identityMessage(outcome identity.Outcome) string {
	switch outcome {
	case identity.Created:
		return "the agent started and generated the node's identity key"
	case identity.Replaced:
		return "the agent started on a cloned disk and generated a new identity key"
	default:
		return "the agent started with the node's existing identity key"
	}
}

// phaseDescriptions say what a node does in each phase.
var phaseDescriptions = map[api.Phase]string{
	api.PhaseStarting:   "loading the node's identity and configuration",
	api.PhaseSearching:  "discovering peers to join or bootstrap a site",
	api.PhaseFounding:   "bootstrapping a new site with its peers",
	api.PhaseEnrolling:  "requesting admission to an existing site",
	api.PhasePending:    "waiting for an admin's approval",
	api.PhaseJoining:    "waiting for a role and a mesh address",
	api.PhaseConnecting: "bringing up the WireGuard mesh",
	api.PhaseInstalling: "installing or starting K3s",
	api.PhaseUnready:    "the node is no longer Ready in Kubernetes",
	api.PhaseRunning:    "the node is healthy in its role",
	api.PhaseBlocked:    "the node needs intervention",
}

// phaseMessage returns the message of the event that records a new phase.
func phaseMessage(p api.Phase) string { return string(p) + ": " + phaseDescriptions[p] }
