package lab

import (
	"fmt"
	"os"
	"runtime"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// onThread runs fn on a dedicated thread that exits afterwards, so that fn can switch namespaces.
func onThread(fn func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == os.Getpid() {
			// Go never terminates the main thread, so it would hold the namespaces for the life of the process. Keeping
			// it locked here forces fn onto another thread.
			done <- onThread(fn)
			runtime.UnlockOSThread()
			return
		}
		// The thread stays locked, so it exits with the goroutine.
		done <- fn()
	}()
	return <-done
}

// InNetNS runs fn on a thread in the network namespace at path. Sockets and processes that fn creates stay in that
// namespace.
func InNetNS(path string, fn func() error) error {
	return onThread(func() error {
		ns, err := netns.GetFromPath(path)
		if err == nil {
			err = netns.Set(ns)
			_ = ns.Close() // read-only
		}
		if err != nil {
			return fmt.Errorf("enter the network namespace %s: %w", path, err)
		}
		return fn()
	})
}
