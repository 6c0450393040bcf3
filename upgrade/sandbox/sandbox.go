// Package sandbox runs programs of a root file system that somebody else made, on a machine that notices nothing of it.
//
// The programs see the tree, read-only, and little else: a /proc of their own, /run, /tmp and /dev in memory, and no
// network. They have no capability but to read what its owner may read, and limits for time, memory, files and processes.
// They inherit no file descriptor, keyring or process group, and a seccomp filter blocks what namespaces do not isolate.
// All of that is in kernel namespaces that hang on one process, which ends with its starter. So nothing stays behind: no
// process, no mount, no folder.
//
// An ordinary user can do the same, where the kernel allows user namespaces.
package sandbox

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/sanitize"
)

// ErrUnavailable says that programs cannot be run like this here. It says nothing about the programs.
var ErrUnavailable = errors.New("programs cannot be run apart from this machine")

// Tree is the root file system whose programs run.
type Tree struct {
	// Dir is where this process sees it.
	Dir string
	// Mount is the file descriptor of the mount at Dir, for one that is in no mount table (fsmount(2)); else 0. It can be
	// run only once.
	Mount int
	// Emulator is a static program of this machine that runs those of the tree (qemu-user), "" where the kernel does.
	Emulator string
}

// Command is a program to run.
type Command struct {
	Args []string // the first is its absolute path in the tree
	Env  []string // NAME=VALUE, beside PATH and HOME
}

// Result is what came of a program.
type Result struct {
	// Errno says why the kernel did not start it; 0: it ran.
	Errno syscall.Errno `json:"errno,omitempty"`
	// Code is its exit code, -1 if a signal ended it.
	Code   int            `json:"code"`
	Signal syscall.Signal `json:"signal,omitempty"`
	// KillReason says why the sandbox ended it: it took too long, or too much; "" if it ended by itself.
	KillReason string `json:"kill_reason,omitempty"`
	// Output is the end of what it wrote, and harmless.
	Output string `json:"output,omitempty"`
}

// Run runs the commands one after another, each for as long as timeout at most, and returns what came of them. The first
// that does not end by itself is the last: a tree full of programs that hang must not take hours. ErrUnavailable: this
// machine is the obstacle.
func Run(ctx context.Context, tree Tree, timeout time.Duration, commands ...Command) ([]Result, error) {
	encodedSpec, err := json.Marshal(spec{tree.Dir, tree.Mount != 0, tree.Emulator, timeout, commands})
	if err != nil {
		return nil, err
	}
	// The kernel ends the first process when the thread ends that started it, and Go ends threads as it likes.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	cmd := exec.CommandContext(ctx, "/proc/self/exe")
	cmd.Args, cmd.Env = []string{initProcessName}, []string{"GOTRACEBACK=none"}
	if tree.Mount != 0 {
		fd, err := unix.FcntlInt(uintptr(tree.Mount), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return nil, fmt.Errorf("hand over the mount: %w", err)
		}
		mount := os.NewFile(uintptr(fd), tree.Dir)
		defer mount.Close()
		cmd.ExtraFiles = []*os.File{mount}
	}
	cmd.SysProcAttr = namespaceAttrs()
	var stdout, stderr bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(encodedSpec), &stdout, &stderr
	err = cmd.Run()
	exit, exited := errors.AsType[*exec.ExitError](err)
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case err != nil && !exited:
		return nil, fmt.Errorf("%w (%w): %s", ErrUnavailable, err, remedy())
	case exited && exit.ExitCode() == exitUnavailable:
		return nil, fmt.Errorf("%w (%s): %s", ErrUnavailable, sanitize.Line(stderr.String()), remedy())
	}
	results, decodeErr := decodeResults(&stdout)
	killed := len(results) > 0 && results[len(results)-1].KillReason != ""
	if decodeErr == nil && (killed || len(results) == len(commands)) {
		return results, nil
	}
	if exited && exit.ExitCode() == exitGoRuntime {
		// Go gives up when it gets no thread or memory, and everything else in the sandbox is the program's.
		return append(results, Result{Code: -1, KillReason: "it takes all processes or memory that it may have"}), nil
	}
	return results, fmt.Errorf("%w: it ended early: %w", ErrUnavailable, errors.Join(err, decodeErr))
}

func decodeResults(stdout io.Reader) (results []Result, err error) {
	for from := json.NewDecoder(stdout); ; {
		var r Result
		if err := from.Decode(&r); errors.Is(err, io.EOF) {
			return results, nil
		} else if err != nil {
			return results, err
		}
		r.Output = sanitize.Text(r.Output)
		results = append(results, r)
	}
}

// nobody is a user without rights and, other than root, with a bounded number of processes (setrlimit(2)).
const nobody = 65534

// namespaceAttrs says what the first process is apart from. Inside, the programs are root. Outside, they are the user who
// runs this, or nobody if that is root. Then root itself is user 1 inside, so that its files can be read.
func namespaceAttrs() *syscall.SysProcAttr {
	uid, gid := os.Geteuid(), os.Getegid()
	users := []syscall.SysProcIDMap{{ContainerID: 0, HostID: uid, Size: 1}}
	groups := []syscall.SysProcIDMap{{ContainerID: 0, HostID: gid, Size: 1}}
	if uid == 0 {
		users = []syscall.SysProcIDMap{{ContainerID: 0, HostID: nobody, Size: 1}, {ContainerID: 1, HostID: 0, Size: 1}}
		groups = users
	}
	return &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS | syscall.CLONE_NEWPID | syscall.CLONE_NEWNET |
			syscall.CLONE_NEWIPC | syscall.CLONE_NEWUTS,
		UidMappings: users, GidMappings: groups, GidMappingsEnableSetgroups: uid == 0,
		Credential: &syscall.Credential{NoSetGroups: uid != 0},
		Pdeathsig:  syscall.SIGKILL,
		Setsid:     true, // kill(0, …) reaches the whole process group, also outside the PID namespace
	}
}

// remedy says what the machine needs.
func remedy() string {
	for _, setting := range []struct{ file, off, on string }{
		{"kernel/unprivileged_userns_clone", "0", "kernel.unprivileged_userns_clone=1"},
		{"kernel/apparmor_restrict_unprivileged_userns", "1", "kernel.apparmor_restrict_unprivileged_userns=0"},
		{"user/max_user_namespaces", "0", "user.max_user_namespaces=10000"},
	} {
		value, err := os.ReadFile("/proc/sys/" + setting.file)
		if err == nil && strings.TrimSpace(string(value)) == setting.off {
			return "run it as root, or allow user namespaces with `sysctl " + setting.on + "`"
		}
	}
	return "run it as root; in a container that takes `--privileged`"
}
