package founding

import (
	"encoding/json"
	"fmt"

	"github.com/libp2p/go-libp2p/core/peer"
)

// Stepper is the founding of a site as one node sees it, without disk, network and clock: what [Founding] drives
// in a node, a simulation drives in virtual time. The caller persists what it is told before it sends what it is told.
// It is not safe for concurrent use.
type Stepper struct{ *machine }

// StepperConfig is what a stepper is made of. All fields but IsMember are required.
type StepperConfig struct {
	Self        string // peer ID
	Incarnation string // of the storage, see [Incarnation]
	IsMember    bool   // a member of a site: helps others to an outcome, never promises
	Sign        func(context string, msg []byte) ([]byte, error)
	Verify      func(id peer.ID, context string, msg, sig []byte) error
	// State is what was persisted last; nil for a node that starts for the first time.
	State []byte
}

// NewStepper picks up what the disk says. A disk that cannot be read is refused: a promise must not be forgotten.
func NewStepper(cfg StepperConfig) (*Stepper, error) {
	var state diskState
	if cfg.State != nil {
		if err := json.Unmarshal(cfg.State, &state); err != nil {
			return nil, fmt.Errorf("read founding: %w", err)
		}
	}
	return cfg.newStepper(state), nil
}

func (cfg StepperConfig) newStepper(state diskState) *Stepper {
	return &Stepper{newMachine(machineConfig{
		Self: cfg.Self, Incarnation: cfg.Incarnation, IsMember: cfg.IsMember, Sign: cfg.Sign, Verify: cfg.Verify,
		Ticks: defaultTicks,
	}, state)}
}

// Tick passes one [TickInterval] with the peers that are seen alive and the record that this node would propose,
// or nil. Site must be set in it; Version and Proposer are filled in.
func (s *Stepper) Tick(alive []string, offer *Genesis) {
	if offer != nil {
		own := *offer
		own.Version, own.Proposer = GenesisVersion, s.node.Self
		offer = &own
	}
	s.machine.Tick(alive, offer)
}

// Step takes an encoded message from an authenticated peer. One that is malformed changes nothing.
func (s *Stepper) Step(from string, message []byte) error {
	msg, err := decodeMessage(message)
	if err != nil {
		return err
	}
	s.machine.Step(from, msg)
	return nil
}

// Envelope is one encoded message to another founder.
type Envelope struct {
	To      string
	Payload []byte
}

// Output is to be carried out in this order: persist State if it is not nil, then send.
type Output struct {
	State []byte
	Send  []Envelope
}

// Output returns what has come up since the last call.
func (s *Stepper) Output() (Output, error) {
	out := s.machine.Output()
	if out.Err != nil {
		return Output{}, fmt.Errorf("sign: %w", out.Err)
	}
	var encoded Output
	var err error
	if out.State != nil {
		if encoded.State, err = json.Marshal(out.State); err != nil {
			return Output{}, fmt.Errorf("save founding: %w", err)
		}
	}
	for _, env := range out.Send {
		if raw, err := encodeMessage(env.Message); err == nil { // else it is as good as lost on the way
			encoded.Send = append(encoded.Send, Envelope{To: env.Peer, Payload: raw})
		}
	}
	return encoded, nil
}

// Present returns whom the next offer is to be made of; nil: of everybody in sight.
func (s *Stepper) Present() []string { return s.discovery.present() }

// HasPromised says whether this node is bound to an attempt that has no outcome yet. Until it has one, the node may not join
// another site.
func (s *Stepper) HasPromised() bool { return s.attempts.promised() != nil }
