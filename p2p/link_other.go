//go:build !linux

package p2p

import "syscall"

// sharePort does nothing, because only Linux machines join a site.
func sharePort(string, string, syscall.RawConn) error { return nil }
