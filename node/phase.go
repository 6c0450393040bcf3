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
	"github.com/muster-edge/muster/internal/durable"
)

// transitions lists what may follow a phase. Every phase may become starting
// (a restart) and blocked. A newcomer becomes a member through founding or
// enrolling and never turns back; a member moves among its phases as it is
// observed, which may skip one that lasted no time.
var transitions = map[api.Phase][]api.Phase{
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

// ErrPhase is returned for a phase that may not follow the present one.
var ErrPhase = errors.New("phase may not follow")

// phaseRecord is the content of phase.json.
type phaseRecord struct {
	Phase  api.Phase `json:"phase"`
	Since  time.Time `json:"since"`
	Reason string    `json:"reason,omitempty"`
}

// phases keeps the present phase and its file. It has a lock of its own because
// it waits for the disk.
type phases struct {
	path string
	now  func() time.Time

	mu      sync.Mutex
	current phaseRecord
	problem error // why current is not on disk
}

// phaseChange is what entering a phase changed.
type phaseChange int

const (
	phaseKept    phaseChange = iota // nothing
	phaseRenewed                    // the reason
	phaseEntered                    // the phase
)

// openPhases reads the file of an earlier run; the phase it holds is history
// and the node starts anew. A disk that takes nothing more is an error beside
// phases that are kept in memory: it must not keep a node from coming up. Nor does
// a file that cannot be read, which costs only the memory of where the node was.
func openPhases(path string, now func() time.Time) (*phases, api.Phase, error) {
	p := &phases{path: path, now: now}
	var last phaseRecord
	if text, err := os.ReadFile(path); err == nil {
		_ = json.Unmarshal(text, &last)
	}
	return p, last.Phase, p.write(phaseRecord{Phase: api.PhaseStarting, Since: now()})
}

// enter makes next the present phase, on disk first. Entering the present
// phase again only renews its reason. A disk that takes nothing more costs the
// memory of it, not the phase: the error is returned beside the change.
func (p *phases) enter(next api.Phase, reason string) (phaseChange, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	was := p.current
	if was.Phase == next && was.Reason == reason {
		if p.problem != nil {
			_ = p.write(was) // it was reported, and unwritten says so until it succeeds
		}
		return phaseKept, nil
	}
	if was.Phase == next {
		return phaseRenewed, p.write(phaseRecord{Phase: next, Since: was.Since, Reason: reason})
	}
	if next != api.PhaseBlocked && next != api.PhaseStarting && !slices.Contains(transitions[was.Phase], next) {
		return phaseKept, fmt.Errorf("enter phase %s from %s: %w", next, was.Phase, ErrPhase)
	}
	return phaseEntered, p.write(phaseRecord{Phase: next, Since: p.now(), Reason: reason})
}

func (p *phases) present() phaseRecord {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.current
}

// unwritten says what keeps the present phase from being on disk, nil if nothing
// does.
func (p *phases) unwritten() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.problem
}

func (p *phases) write(r phaseRecord) error {
	text, err := json.Marshal(r)
	if err == nil {
		err = durable.WriteFile(p.path, text, 0o600)
		p.current = r
	}
	p.problem = err
	if err != nil {
		return fmt.Errorf("write phase: %w", err)
	}
	return nil
}
