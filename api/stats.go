package api

import (
	"io"
	"strings"
)

// NodeStats describes a node's host and its resource usage.
type NodeStats struct {
	Kernel string     `json:"kernel"`
	Uptime int64      `json:"uptime"` // of the machine, in seconds
	Load   string     `json:"load"`   // 1, 5 and 15 minute averages
	Memory Capacity   `json:"memory"`
	Disks  []Capacity `json:"disks"`
	// Slots is the output of `muster os status -o json`, on a machine with A/B slots.
	Slots any `json:"slots,omitempty"`
}

// Capacity is the size of memory or a file system, in bytes.
type Capacity struct {
	Path  string `json:"path,omitempty"`
	Total uint64 `json:"total"`
	Free  uint64 `json:"free"`
}

// Metrics is text in the Prometheus exposition format.
type Metrics string

// WriteLog writes the lines of a log.
func WriteLog(w io.Writer, lines []string) error {
	_, err := io.WriteString(w, strings.Join(append(lines, ""), "\n"))
	return err
}
