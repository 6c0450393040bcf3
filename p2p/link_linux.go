package p2p

import (
	"errors"
	"syscall"
)

// sharePort lets several agents on one machine bind a port. All of them receive multicast packets.
func sharePort(_, _ string, conn syscall.RawConn) error {
	var refused error
	err := conn.Control(func(fd uintptr) {
		refused = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1)
	})
	return errors.Join(err, refused)
}
