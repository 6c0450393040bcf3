package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
)

// phaseTransitions lists what may follow a phase. Every phase may become starting
// (a restart) and blocked. A newcomer becomes a member through founding or
// enrolling and never turns back; a member moves among its phases as it is
// observed, which may skip one that lasted no time.
var phaseTransitions = map[api.Phase][]api.Phase{
	api.PhaseStarting:   {api.PhaseSearching, api.PhaseJoining},
	api.PhaseSearching:  {api.PhaseFounding, api.PhaseEnrolling},
	api.PhaseFounding:   {api.PhaseSearching, api.PhaseEnrolling, api.PhaseJoining},
	api.PhaseEnrolling:  {api.PhaseSearching, api.PhaseFounding, api.PhaseJoining},
	api.PhaseJoining:    {api.PhaseConnecting, api.PhaseInstalling, api.PhaseUnready, api.PhaseRunning},
	api.PhaseConnecting: {api.PhaseJoining, api.PhaseInstalling, api.PhaseUnready, api.PhaseRunning},
	api.PhaseInstalling: {api.PhaseJoining, api.PhaseConnecting, api.PhaseUnready, api.PhaseRunning},
	api.PhaseUnready:    {api.PhaseJoining, api.PhaseConnecting, api.PhaseInstalling, api.PhaseRunning},
	api.PhaseRunning:    {api.PhaseJoining, api.PhaseConnecting, api.PhaseInstalling, api.PhaseUnready},
	api.PhaseBlocked: {
		api.PhaseSearching, api.PhaseFounding, api.PhaseEnrolling, api.PhaseJoining, api.PhaseConnecting,
		api.PhaseInstalling, api.PhaseUnready, api.PhaseRunning,
	},
}

// ErrInvalidTransition is returned for a phase that may not follow the present one.
var ErrInvalidTransition = errors.New("phase may not follow")

// phaseRecord is the content of phase.json.
type phaseRecord struct {
	Phase     api.Phase           `json:"phase"`
	Since     time.Time           `json:"since"`
	Condition condition.Condition `json:"condition,omitzero"`
}

// phaseTracker keeps the present phase and its file. It has a lock of its own because
// it waits for the disk.
type phaseTracker struct {
	path string

	mu       sync.Mutex
	current  phaseRecord
	writeErr error // why current is not on disk
}

// phaseChange is what entering a phase changed.
type phaseChange int

const (
	phaseUnchanged     phaseChange = iota // nothing
	phaseReasonChanged                    // the reason
	phaseEntered                          // the phase
)

// openPhaseTracker reads the file of an earlier run; the phase it holds is history
// and the node starts anew. A disk that takes nothing more is an error beside
// phases that are kept in memory: it must not keep a node from coming up. Nor does
// a file that cannot be read, which costs only the memory of where the node was.
func openPhaseTracker(path string) (*phaseTracker, api.Phase, error) {
	p := &phaseTracker{path: path}
	var last phaseRecord
	if data, err := os.ReadFile(path); err == nil {
		_ = json.Unmarshal(data, &last)
	}
	return p, last.Phase, p.write(phaseRecord{Phase: api.PhaseStarting, Since: time.Now()})
}

// set makes next the present phase, on disk first. Entering the present
// phase again only renews its reason. A disk that takes nothing more costs the
// memory of it, not the phase: the error is returned beside the change.
func (p *phaseTracker) set(next api.Phase, reason condition.Condition) (phaseChange, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	previous := p.current
	if previous.Phase == next && previous.Condition.Equal(reason) {
		if p.writeErr != nil {
			_ = p.write(previous) // it was reported, and unwritten says so until it succeeds
		}
		return phaseUnchanged, nil
	}
	if previous.Phase == next {
		return phaseReasonChanged, p.write(phaseRecord{Phase: next, Since: previous.Since, Condition: reason})
	}
	if next != api.PhaseBlocked && next != api.PhaseStarting && !slices.Contains(phaseTransitions[previous.Phase], next) {
		return phaseUnchanged, fmt.Errorf("enter phase %s from %s: %w", next, previous.Phase, ErrInvalidTransition)
	}
	return phaseEntered, p.write(phaseRecord{Phase: next, Since: time.Now(), Condition: reason})
}

func (p *phaseTracker) get() phaseRecord {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.current
}

// writeError says what keeps the present phase from being on disk, nil if nothing
// does.
func (p *phaseTracker) writeError() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.writeErr
}

func (p *phaseTracker) write(r phaseRecord) error {
	data, err := json.Marshal(r)
	if err == nil {
		err = durable.WriteFile(p.path, data, 0o600)
		p.current = r
	}
	p.writeErr = err
	if err != nil {
		return fmt.Errorf("write phase: %w", err)
	}
	return nil
}
