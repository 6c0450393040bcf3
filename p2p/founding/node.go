package founding

// node is the state that all parts of a machine share: its identity, its live peers and its pending messages.
type node struct {
	machineConfig
	alive  map[string]bool // includes this node
	inbox  []envelope      // messages to itself
	outbox []envelope
	dirty  bool  // state must be persisted before sending
	err    error // a signing error; nothing may be persisted or sent
}

type envelope struct {
	Peer    string // sender or receiver
	Message message
}

func newNode(cfg machineConfig) *node {
	return &node{machineConfig: cfg, alive: map[string]bool{cfg.Self: true}}
}

func (n *node) setAlive(alive []string) {
	clear(n.alive)
	n.alive[n.Self] = true
	for _, id := range alive {
		n.alive[id] = true
	}
}

// unreachable returns the ids that are not alive.
func (n *node) unreachable(ids []string) []string {
	unreachable := []string{}
	for _, id := range ids {
		if !n.alive[id] {
			unreachable = append(unreachable, id)
		}
	}
	return unreachable
}

// rank returns how many of ids are alive and lower than this node's ID.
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

// broadcast sends msg to the live peers in to.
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
