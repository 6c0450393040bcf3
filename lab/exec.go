package lab

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Switch is the name under which [Lab.Run] and [Lab.Exec] run a command on the lab's switch, where every node can reach
// it. Such a command has the caller's files, working directory and environment, and these variables:
//
//	MUSTER_LAB_DIR     the lab's directory
//	MUSTER_LAB_SWITCH  [Lab.SwitchAddr]
//
// [Lab.Down] kills whatever it leaves running, unless the lab shares its bridge.
const Switch = "switch"

// Command is a command to run in a node.
type Command struct {
	Args   []string
	Env    []string // added to the node's environment
	Stdin  io.Reader
	Stdout io.Writer
	Stderr io.Writer
}

// Exec runs a command in a node and returns its standard output. On a nonzero exit status, the error wraps an
// [ExitError] and includes the standard error output.
func (l *Lab) Exec(ctx context.Context, name string, args ...string) (string, error) {
	var out, errOut bytes.Buffer
	err := l.Run(ctx, name, Command{Args: args, Stdout: &out, Stderr: &errOut})
	if err != nil && errOut.Len() > 0 {
		err = fmt.Errorf("%w: %s", err, strings.TrimSpace(errOut.String()))
	}
	return out.String(), err
}

// Run runs a command in a node's namespaces and waits for it. Streams that are files are inherited directly, so
// terminals work. The command is killed when ctx is done.
func (l *Lab) Run(ctx context.Context, name string, c Command) error {
	if len(c.Args) == 0 {
		return fmt.Errorf("%w: no command to run in %s", ErrUsage, name)
	}
	if name == Switch {
		return l.runOnSwitch(ctx, c)
	}
	s, n, err := l.findNode(name)
	if err != nil {
		return err
	}
	if !n.Init.isAlive() {
		return fmt.Errorf("%s: %w", n.Name, ErrNodeDown)
	}
	err = onThread(func() error {
		if err := enterNode(n.Init); err != nil {
			return err
		}
		return s.runInNamespace(ctx, n, c)
	})
	if err != nil {
		return fmt.Errorf("%s: %s: %w", n.Name, filepath.Base(c.Args[0]), err)
	}
	return nil
}

func (l *Lab) runOnSwitch(ctx context.Context, c Command) error {
	s, err := loadState(l.dir)
	if err != nil {
		return err
	}
	if !s.Switch.isAlive() {
		return errNoSwitch
	}
	cmd := exec.CommandContext(ctx, c.Args[0], c.Args[1:]...)
	cmd.Env = append(slices.Concat(os.Environ(), c.Env),
		"MUSTER_LAB_DIR="+l.dir, "MUSTER_LAB_SWITCH="+subnetAddr(s.Subnet, switchHost).String())
	if err := InNetNS(netNSPath(s.Switch), func() error { return c.run(ctx, cmd) }); err != nil {
		return fmt.Errorf("%s: %s: %w", Switch, filepath.Base(c.Args[0]), err)
	}
	return nil
}

// runInNamespace runs the command on a thread that has entered the node.
func (s *state) runInNamespace(ctx context.Context, n *node, c Command) error {
	path, err := lookPath(c.Args[0])
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, path)
	cmd.Args = c.Args
	cmd.Dir = "/root"
	cmd.Env = nodeEnviron(n.HardwareID, slices.Concat(s.Env, n.environ(), c.Env))
	if term := os.Getenv("TERM"); term != "" {
		cmd.Env = append(cmd.Env, "TERM="+term)
	}
	return c.run(ctx, cmd)
}

// run runs cmd with the command's streams.
func (c Command) run(ctx context.Context, cmd *exec.Cmd) error {
	cmd.Stdin, cmd.Stdout, cmd.Stderr = c.Stdin, c.Stdout, c.Stderr
	// A background child of the command may hold its output open.
	cmd.WaitDelay = 2 * time.Second
	err := cmd.Run()
	var exit *exec.ExitError
	switch {
	case ctx.Err() != nil && err != nil:
		return context.Cause(ctx)
	case errors.As(err, &exit):
		status, ok := exit.Sys().(syscall.WaitStatus)
		if ok && status.Signaled() {
			return &ExitError{Code: 128 + int(status.Signal())}
		}
		return &ExitError{Code: exit.ExitCode()}
	}
	return err
}

// lookPath searches the node's PATH for an executable. The calling thread must have entered the node. A missing command
// yields exit code 127, as in a shell.
func lookPath(name string) (string, error) {
	if strings.Contains(name, "/") {
		return name, nil
	}
	for dir := range strings.SplitSeq(nodePath, ":") {
		path := filepath.Join(dir, name)
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() && info.Mode()&0o111 != 0 {
			return path, nil
		}
	}
	return "", fmt.Errorf("command not found on the node: %w", &ExitError{Code: 127})
}

// enterNode moves the calling thread, which must come from [onThread], into a node's namespaces. Its children start in
// the node's PID namespace.
func enterNode(init processID) error {
	fd, err := init.open()
	if errors.Is(err, os.ErrProcessDone) {
		return ErrNodeDown
	}
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	// A thread can switch mount namespaces only if it does not share its root and working directory.
	if err := unix.Unshare(unix.CLONE_FS); err != nil {
		return fmt.Errorf("enter the node: unshare: %w", err)
	}
	if err := unix.Setns(fd, unix.CLONE_NEWNS|unix.CLONE_NEWPID|unix.CLONE_NEWNET|unix.CLONE_NEWUTS); err != nil {
		return fmt.Errorf("enter the node: setns: %w", err)
	}
	return nil
}
