package systemtest

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"
)

// IsolateNetwork executes the test binary again, in a network namespace that has only a loopback interface. Call it
// first in TestMain if a package's tests run a whole agent, which as root would remove the firewall rules and the virtual
// IP of a host that is itself a node. It does nothing for a process that is not privileged.
func IsolateNetwork() { isolate("NETWORK", unix.CLONE_NEWNET, bringLoopbackUp) }

// IsolateMounts executes the test binary again, in a private mount namespace. Call it first in TestMain if a package's
// tests mount a device and use it again afterwards. A namespace that another package's test creates would otherwise
// copy the mount. The copy keeps the device busy, and later writes a stale superblock. The namespace also has its own
// /run/muster, because the host may be a node. It does nothing for a process that is not privileged.
func IsolateMounts() { isolate("MOUNTS", unix.CLONE_NEWNS, hideRunDirs) }

func hideRunDirs() error {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return err
	}
	for _, dir := range []string{"/run/muster", "/run/muster-keys"} {
		if err := errors.Join(os.MkdirAll(dir, 0o755), unix.Mount("tmpfs", dir, "tmpfs", 0, "mode=755")); err != nil {
			return err
		}
	}
	return nil
}

// isolate executes the test binary again in a new namespace, unless this process or an ancestor has done so.
func isolate(name string, cloneFlag int, setUp func() error) {
	isolatedEnv := "MUSTER_TEST_ISOLATED_" + name
	if os.Getenv(isolatedEnv) != "" {
		return
	}
	// Namespaces are per thread, and only the calling thread survives exec.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	err := unix.Unshare(cloneFlag)
	if errors.Is(err, unix.EPERM) {
		return
	}
	if err == nil {
		err = setUp()
	}
	self, selfErr := os.Executable()
	if err = errors.Join(err, selfErr); err == nil {
		err = unix.Exec(self, os.Args, append(os.Environ(), isolatedEnv+"=1"))
	}
	panic(fmt.Errorf("isolate the tests' %s: %w", strings.ToLower(name), err))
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
