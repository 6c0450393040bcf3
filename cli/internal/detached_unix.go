//go:build unix

package internal

import "syscall"

// detached returns the attributes of a process that outlives its terminal.
func detached() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setsid: true} }
