//go:build unix

package cli

import "syscall"

// detached is for a process that outlives the terminal from which it was started.
func detached() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setsid: true} }
