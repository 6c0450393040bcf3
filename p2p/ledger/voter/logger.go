package voter

import (
	"log/slog"

	"github.com/hashicorp/go-hclog"
)

// Logger adapts slog for hashicorp/raft. It logs everything at debug level, because Raft reports a lost link as an
// error, and that is routine at an edge site. The ledger logs significant events itself.
func Logger(log *slog.Logger) hclog.Logger {
	return hclog.FromStandardLogger(slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		&hclog.LoggerOptions{Name: "raft", Level: hclog.Debug})
}
