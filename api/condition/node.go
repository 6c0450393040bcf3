package condition

// Conditions of the agent itself.
var (
	ControllerFailed = define(Definition{
		Code: "ControllerFailed", Severity: Error,
		Message: "The {controller} controller failed and retries: {error}.",
	})
	LedgerRecordUnreadable = define(Definition{
		Code: "LedgerRecordUnreadable", Severity: Error,
		Message: "A ledger record cannot be decoded, so most controllers are paused: {error}.",
	})
	DiskFull = define(Definition{
		Code: "DiskFull", Severity: Error,
		Message: "The disk is full: {error}.",
		Remedy:  "Free some disk space.",
	})
)

// Conditions of other nodes.
var (
	NodeUnreachable = define(Definition{
		Code: "NodeUnreachable", Severity: Warning,
		Message: "The node has been unreachable for {duration}.",
		Remedy:  "Check its power and its network.",
	})
)
