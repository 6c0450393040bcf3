package api

import (
	"io"
	"strings"
)

// NodeStats are what a machine says of itself, beside its node.
type NodeStats struct {
	Kernel string     `json:"kernel"`
	Uptime int64      `json:"uptime"` // of the machine, in seconds
	Load   string     `json:"load"`   // of the last 1, 5 and 15 minutes
	Memory Capacity   `json:"memory"`
	Disks  []Capacity `json:"disks"`
	// Slots is what `muster state -o json` says, on a machine that has slots.
	Slots any `json:"slots,omitempty"`
}

// Capacity is how much there is of something, in bytes.
type Capacity struct {
	Path  string `json:"path,omitempty"`
	Total uint64 `json:"total"`
	Free  uint64 `json:"free"`
}

// Metrics is what Prometheus gets, in its own format.
type Metrics string

// WriteLog writes the lines of a log.
func WriteLog(w io.Writer, lines []string) error {
	_, err := io.WriteString(w, strings.Join(append(lines, ""), "\n"))
	return err
}
