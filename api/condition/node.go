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
)
