package founding

// machine is the founding of a site as seen by one node: messages and ticks go
// in, state to persist and messages to send come out ([machine.Output]). It does
// no I/O, reads no clock and is not safe for concurrent use.
type machine struct {
	node         *node
	state        diskState
	attempts     attempts
	discovery    *discovery
	otherSite    string // a site that exists without this node, as long as it is likely to be met
	otherSiteAge int    // ticks since that was heard
	abortCost    int    // Ticks.Hold for each abort that others told of, less one a tick
}

type machineConfig struct {
	Self        string // peer ID
	Incarnation string
	IsMember    bool // a member: helps others to an outcome, never promises
	Sign        func(context string, msg []byte) ([]byte, error)
	Verify      verifier
	Ticks       tickTimeouts
}

func newMachine(cfg machineConfig, state diskState) *machine {
	n := newNode(cfg)
	m := &machine{node: n, state: state, attempts: make(attempts), discovery: newDiscovery(n)}
	for _, s := range state.Attempts {
		m.attempts[s.Genesis.Site] = newAttempt(n, s)
	}
	return m
}

// Founded returns the outcome once there is a site of which this node is a
// founder.
func (m *machine) Founded() (Certificate, bool) {
	if m.state.Founded == nil {
		return Certificate{}, false
	}
	return *m.state.Founded, true
}

// IsIdle tells that a Tick would change nothing: this node is a member, and nobody whom it knows needs its help. So
// the members of a site spend no time on foundings.
func (m *machine) IsIdle() bool { return m.node.IsMember && len(m.attempts) == 0 }

// hasSite reports whether the node has founded or joined a site.
func (m *machine) hasSite() bool { return m.state.Founded != nil || m.node.IsMember }

// otherSiteTimeoutFactor is for how many times [tickTimeouts].Stall a node waits for a site that it has only heard of.
const otherSiteTimeoutFactor = 15

// Tick is to be called at even intervals with the peers that are seen alive and
// the record that this node would propose, or nil.
func (m *machine) Tick(alive []string, offer *Genesis) {
	m.node.setAlive(alive)
	m.abortCost = max(0, m.abortCost-1)
	for _, a := range sortedValues(m.attempts) {
		a.tick()
	}
	if m.otherSiteAge++; m.otherSiteAge > otherSiteTimeoutFactor*m.node.Ticks.Stall {
		m.otherSite = "" // its masters may have been wiped before its first decision
	}
	if m.attempts.promised() != nil || m.hasSite() || m.otherSite != "" {
		offer = nil
	}
	m.propose(m.discovery.tick(offer))
	m.drainInbox()
}

// Step takes a message that came from the authenticated peer from. A message
// that is malformed, forged or out of place changes nothing.
func (m *machine) Step(from string, msg message) {
	m.node.alive[from] = true // until the next tick knows better
	m.step(from, msg)
	m.drainInbox()
}

// drainInbox delivers what the machine said to itself.
func (m *machine) drainInbox() {
	for len(m.node.inbox) > 0 {
		next := m.node.inbox[0]
		m.node.inbox = m.node.inbox[1:]
		m.step(next.Peer, next.Message)
	}
}

func (m *machine) step(from string, msg message) {
	if msg.validate() != nil {
		return
	}
	if msg.Genesis != nil && msg.Genesis.validate() != nil {
		return
	}
	if m.state.replyIfDecided(m.node, from, msg) {
		return
	}
	switch msg.Kind {
	case kindRollCall:
		busy, _ := m.busyWith(from)
		m.discovery.handleCall(from, message{Kind: kindRollReply, Site: msg.Site, BusyWith: busy, Certificate: m.state.Founded})
	case kindRollReply:
		m.onRollReply(from, msg)
	case kindPromiseRequest:
		m.onPromiseRequest(from, *msg.Genesis)
	case kindPrepare, kindAccept:
		m.onBallot(from, msg)
	case kindFounded:
		m.onFounded(*msg.Certificate)
	case kindAborted:
		// Each is on the disk for good. More than there can be are as good as lost on the way.
		if m.abortCost < maxAttempts*m.node.Ticks.Hold {
			m.abortCost += m.node.Ticks.Hold
			m.onAborted(*msg.Abort)
		}
	default:
		m.onResponse(from, msg)
	}
}

// output is to be carried out in this order: persist State if it is not nil,
// then send. Err means that nothing may be persisted or sent.
type output struct {
	State *diskState
	Send  []envelope
	Err   error
}

// Output returns what has come up since the last call.
func (m *machine) Output() output {
	n := m.node
	out := output{Send: n.outbox, Err: n.err}
	if n.dirty {
		m.state.Version, m.state.Attempts = stateVersion, nil
		for _, a := range sortedValues(m.attempts) {
			m.state.Attempts = append(m.state.Attempts, a.attemptState)
		}
		state := m.state
		out.State = &state
	}
	n.outbox, n.dirty, n.err = nil, false, nil
	return out
}
