package node

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
)

// phaseTransitions lists the valid successors of each phase. In addition, any phase may change to starting (a restart)
// or blocked. A joining node becomes a member through founding or enrolling, and never returns to those phases. A
// member's phase is sampled, so a short one may be skipped.
var phaseTransitions = map[api.Phase][]api.Phase{
	api.PhaseStarting:   {api.PhaseSearching, api.PhaseJoining},
	api.PhaseSearching:  {api.PhaseFounding, api.PhaseEnrolling, api.PhasePending},
	api.PhaseFounding:   {api.PhaseSearching, api.PhaseEnrolling, api.PhaseJoining},
	api.PhaseEnrolling:  {api.PhaseSearching, api.PhaseFounding, api.PhasePending, api.PhaseJoining},
	api.PhasePending:    {api.PhaseSearching, api.PhaseFounding, api.PhaseJoining},
	api.PhaseJoining:    {api.PhaseConnecting, api.PhaseInstalling, api.PhaseUnready, api.PhaseRunning},
	api.PhaseConnecting: {api.PhaseJoining, api.PhaseInstalling, api.PhaseUnready, api.PhaseRunning},
	api.PhaseInstalling: {api.PhaseJoining, api.PhaseConnecting, api.PhaseUnready, api.PhaseRunning},
	api.PhaseUnready:    {api.PhaseJoining, api.PhaseConnecting, api.PhaseInstalling, api.PhaseRunning},
	api.PhaseRunning:    {api.PhaseJoining, api.PhaseConnecting, api.PhaseInstalling, api.PhaseUnready},
	api.PhaseBlocked: {
		api.PhaseSearching, api.PhaseFounding, api.PhaseEnrolling, api.PhasePending, api.PhaseJoining,
		api.PhaseConnecting, api.PhaseInstalling, api.PhaseUnready, api.PhaseRunning,
	},
}

// ErrInvalidTransition is returned for a phase that may not follow the current one.
var ErrInvalidTransition = errors.New("invalid phase transition")

// phaseRecord is the content of phase.json.
type phaseRecord struct {
	Phase     api.Phase           `json:"phase"`
	Since     time.Time           `json:"since"`
	Condition condition.Condition `json:"condition,omitzero"`
}

// phaseTracker holds and persists the current phase. It keeps working while the disk hangs.
type phaseTracker struct {
	path   string
	writes durable.Queue

	mu       sync.Mutex
	current  phaseRecord
	writeErr error // why current is not on disk
}

// phaseChange describes the effect of setting a phase.
type phaseChange int

const (
	phaseUnchanged phaseChange = iota
	phaseReasonChanged
	phaseEntered
)

// openPhaseTracker returns a tracker in the starting phase, and the last phase of the previous run, if that is
// readable. If the file cannot be written, it returns an error and a usable in-memory tracker, because a disk problem
// must not prevent the node from starting.
func openPhaseTracker(path string) (*phaseTracker, api.Phase, error) {
	p := &phaseTracker{path: path, current: phaseRecord{Phase: api.PhaseStarting, Since: time.Now()}}
	var last phaseRecord
	_ = durable.ReadJSON(path, &last)
	return p, last.Phase, p.write()
}

// set enters the phase next and persists it. Setting the current phase again only updates its reason. If the write
// fails, the phase still changes in memory, and set returns both the change and the error.
func (p *phaseTracker) set(next api.Phase, reason condition.Condition) (phaseChange, error) {
	change, err := p.enter(next, reason)
	if change != phaseUnchanged {
		return change, p.writes.Do(p.write)
	}
	if p.writeError() != nil {
		_ = p.writes.Do(p.write) // already reported; writeError returns it until a write succeeds
	}
	return change, err
}

func (p *phaseTracker) enter(next api.Phase, reason condition.Condition) (phaseChange, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	previous := p.current
	if previous.Phase == next && previous.Condition.Equal(reason) {
		return phaseUnchanged, nil
	}
	if previous.Phase == next {
		p.current.Condition = reason
		return phaseReasonChanged, nil
	}
	if next != api.PhaseBlocked && next != api.PhaseStarting && !slices.Contains(phaseTransitions[previous.Phase], next) {
		return phaseUnchanged, fmt.Errorf("enter phase %s from %s: %w", next, previous.Phase, ErrInvalidTransition)
	}
	p.current = phaseRecord{Phase: next, Since: time.Now(), Condition: reason}
	return phaseEntered, nil
}

func (p *phaseTracker) get() phaseRecord {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.current
}

// writeError returns the error that prevented the current phase from being persisted, or nil.
func (p *phaseTracker) writeError() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.writeErr
}

func (p *phaseTracker) write() error {
	err := durable.WriteJSON(p.path, p.get())
	p.mu.Lock()
	defer p.mu.Unlock()
	p.writeErr = err
	if err != nil {
		return fmt.Errorf("write phase: %w", err)
	}
	return nil
}
