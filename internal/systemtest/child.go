package systemtest

import (
	"flag"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"
)

// childEnv holds the name of the test for which a child process was started.
const childEnv = "MUSTER_TEST_CHILD"

// RanInChild replaces [testing.T.Parallel] for a slow top-level test that changes global state, such as the
// environment. It runs the test in a child process, in parallel with others, and reports true. In that child it
// reports false.
//
//	if systemtest.RanInChild(t) {
//		return
//	}
//
// Call [Needs], [Slow] and testcache.DependOn before it, because they have no effect on the parent afterwards.
func RanInChild(t *testing.T) bool {
	t.Helper()
	if os.Getenv(childEnv) == t.Name() {
		return false
	}
	t.Parallel()
	args := []string{"-test.v", "-test.run=^" + t.Name() + "$", "-test.cpu=" + strconv.Itoa(runtime.GOMAXPROCS(0))}
	for _, name := range []string{"test.short", "test.gocoverdir"} {
		args = append(args, "-"+name+"="+flag.Lookup(name).Value.String())
	}
	if deadline, ok := t.Deadline(); ok { // a hung child prints its goroutines and exits before the parent does
		args = append(args, "-test.timeout="+(time.Until(deadline)*9/10).String())
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	child := exec.CommandContext(t.Context(), self, args...)
	child.Env = append(os.Environ(), childEnv+"="+t.Name())
	out, err := child.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()+" ") {
		t.Fatalf("the test did not pass in its child process (error: %v):\n%s", err, out)
	}
	return true
}
