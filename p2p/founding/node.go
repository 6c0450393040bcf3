package founding

// node is this node among the others: who it is, whom it sees, and what it has to say. The parts of a machine share it.
type node struct {
	machineConfig
	alive  map[string]bool // itself included
	inbox  []envelope      // messages to itself
	outbox []envelope
	dirty  bool  // there is something to persist before anything is sent
	err    error // of a signature: nothing may be persisted or sent
}

type envelope struct {
	Peer    string // sender or receiver
	Message message
}

func newNode(cfg machineConfig) *node {
	return &node{machineConfig: cfg, alive: map[string]bool{cfg.Self: true}}
}

// setAlive replaces the peers that are seen alive.
func (n *node) setAlive(alive []string) {
	clear(n.alive)
	n.alive[n.Self] = true
	for _, id := range alive {
		n.alive[id] = true
	}
}

// unreachable returns those of these nodes that are not seen.
func (n *node) unreachable(ids []string) []string {
	unreachable := []string{}
	for _, id := range ids {
		if !n.alive[id] {
			unreachable = append(unreachable, id)
		}
	}
	return unreachable
}

// rank is how many of these nodes are alive and have a lower ID.
func (n *node) rank(ids []string) int {
	rank := 0
	for _, id := range ids {
		if n.alive[id] && id < n.Self {
			rank++
		}
	}
	return rank
}

func (n *node) markDirty() { n.dirty = true }

// broadcast sends to all that are alive: to others it would be in vain.
func (n *node) broadcast(to []string, msg message) {
	for _, id := range to {
		if n.alive[id] && id != n.Self {
			n.send(id, msg)
		}
	}
}

func (n *node) send(to string, msg message) {
	if to == n.Self {
		n.inbox = append(n.inbox, envelope{to, msg})
		return
	}
	n.outbox = append(n.outbox, envelope{to, msg})
}

func (n *node) sign(context string, msg []byte) []byte {
	sig, err := n.Sign(context, msg)
	if err != nil {
		n.err = err
	}
	return sig
}
