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

// Usage is how much of a node's resources is in use, in percent.
type Usage struct {
	CPU    uint8 `json:"cpu"`    // the average of all cores over about 30 seconds
	Memory uint8 `json:"memory"` // without caches that the kernel can reclaim
	Disk   uint8 `json:"disk"`   // of the fullest file system that has Muster's or K3s's data
}

// Metrics is text in the Prometheus exposition format.
type Metrics string

// WriteLog writes the lines of a log.
func WriteLog(w io.Writer, lines []string) error {
	_, err := io.WriteString(w, strings.Join(append(lines, ""), "\n"))
	return err
}
