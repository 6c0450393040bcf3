package host

import "github.com/prometheus/procfs"

// CPUTime returns the milliseconds that all cores together have run since the boot, and how many of those they were idle,
// from proc_stat(5). Both are zero if that cannot be read.
func CPUTime() (total, idle uint64) {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return 0, 0
	}
	stat, _ := proc.Stat()
	t := stat.CPUTotal
	idle = uint64(1000 * (t.Idle + t.Iowait))
	return idle + uint64(1000*(t.User+t.Nice+t.System+t.IRQ+t.SoftIRQ+t.Steal)), idle
}
