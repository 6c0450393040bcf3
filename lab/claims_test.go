package lab

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
)

const claimsChildArg = "claims-elsewhere"

// This uses init, which is guaranteed to run on the main thread.
func init() {
	if len(os.Args) < 2 || os.Args[1] != claimsChildArg {
		return
	}
	gone, seen := make(chan struct{}), make(chan error)
	started := make(chan struct{})
	go func() {
		runtime.LockOSThread() // this thread predates the new namespace
		close(started)
		<-gone
		name := fmt.Sprintf("%s7/%d", claimPrefix, os.Getpid())
		socket, err := bindClaim(name)
		if err == nil {
			defer socket.Close()
			var claims []claim
			if claims, err = readClaims(); err == nil &&
				!slices.ContainsFunc(claims, func(c claim) bool { return c.socket == name }) {
				err = fmt.Errorf("%s is not among %v", name, claims)
			}
		}
		seen <- err
	}()
	<-started
	err := unix.Unshare(unix.CLONE_NEWNET)
	close(gone)
	if err == nil {
		err = <-seen
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// A thread that enters a node's namespace never leaves it, and may be the main thread.
func TestReadClaims_WorksWithMainThreadInOtherNamespace(t *testing.T) {
	systemtest.Needs(t, "root")
	out, err := exec.Command("/proc/self/exe", claimsChildArg).CombinedOutput()
	require.NoError(t, err, string(out))
}
