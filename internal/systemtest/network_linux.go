package systemtest

import (
	"errors"
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// isolatedEnv is set once the process has a network namespace of its own.
const isolatedEnv = "MUSTER_TEST_ISOLATED"

// IsolateNetwork executes the test binary again, in a network namespace that has only a loopback interface. Call it
// first in TestMain if a package's tests run a whole agent, which as root would remove the firewall rules and the virtual
// IP of a host that is itself a node. It does nothing for a process that is not privileged.
func IsolateNetwork() {
	if os.Getenv(isolatedEnv) != "" {
		return
	}
	// Namespaces are per thread, and only the calling thread survives exec.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	err := unix.Unshare(unix.CLONE_NEWNET)
	if errors.Is(err, unix.EPERM) {
		return
	}
	if err == nil {
		err = bringLoopbackUp()
	}
	self, selfErr := os.Executable()
	if err = errors.Join(err, selfErr); err == nil {
		err = unix.Exec(self, os.Args, append(os.Environ(), isolatedEnv+"=1"))
	}
	panic(fmt.Errorf("enter a new network namespace: %w", err))
}

func bringLoopbackUp() error {
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	request, err := unix.NewIfreq("lo")
	if err != nil {
		return err
	}
	request.SetUint16(unix.IFF_UP)
	return unix.IoctlIfreq(socket, unix.SIOCSIFFLAGS, request)
}
