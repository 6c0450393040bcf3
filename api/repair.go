package api

// SSHProtocol carries an admin's connection to a machine's SSH server (docs/reference/protocol.md §24).
const SSHProtocol = "/muster/ssh/1"

// RescueState is the reason why a machine runs the rescue service instead of the agent.
type RescueState string

// The states of a machine in rescue mode.
const (
	RescueLocked    RescueState = "locked"     // it runs the recovery system, because it cannot unlock its disk
	RescueRecovery  RescueState = "recovery"   // it runs the recovery system for another reason
	RescueAgentDown RescueState = "agent-down" // it runs a normal slot, but the agent keeps failing
)

// Rescue is the status of a machine in rescue mode.
type Rescue struct {
	State RescueState `json:"state"`
	// Reason is one or more sentences.
	Reason string `json:"reason"`
}

// LogSource selects a part of the systemd journal.
type LogSource string

// The log sources. Only the agent's log is free of secrets, so the others require an admin.
const (
	LogAgent  LogSource = "agent"
	LogK3s    LogSource = "k3s"
	LogKernel LogSource = "kernel"
	LogSystem LogSource = "system" // the whole journal
)

// JournalRequest requests the next lines of a log.
type JournalRequest struct {
	Source LogSource `json:"source"`
	// Cursor is that of the previous page. If it is empty, the page starts Seconds ago, by the node's clock.
	Cursor  string `json:"cursor,omitempty"`
	Seconds int64  `json:"seconds,omitempty"`
}

// JournalPage is a part of a log, oldest line first.
type JournalPage struct {
	Lines []string `json:"lines"`
	// Cursor is the position after this page. It is empty while the log has no entries.
	Cursor string `json:"cursor,omitempty"`
	// More means that the page is full, and that further lines may already exist.
	More bool `json:"more,omitempty"`
}
