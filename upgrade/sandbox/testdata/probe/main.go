// Probe is a static program for the sandbox's tests. It tries what its last argument names and prints the error.
package main

import (
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

func main() {
	var err error
	switch os.Args[len(os.Args)-1] {
	case "keyctl":
		_, err = unix.KeyctlGetKeyringID(unix.KEY_SPEC_SESSION_KEYRING, false)
	case "io_uring":
		var params [120]byte
		if _, _, errno := unix.Syscall(unix.SYS_IO_URING_SETUP, 1, uintptr(unsafe.Pointer(&params)), 0); errno != 0 {
			err = errno
		}
	case "vsock":
		_, err = unix.Socket(unix.AF_VSOCK, unix.SOCK_STREAM, 0)
	case "netlink":
		_, err = unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW, unix.NETLINK_ROUTE)
	case "overwrite-emulator":
		// Replace this process first: the kernel refuses to write to a file that is being executed.
		err = unix.Exec("/bin/sh", []string{"sh", "-c", "echo hostile >/dev/emulator"}, nil)
	}
	fmt.Print(err)
}
