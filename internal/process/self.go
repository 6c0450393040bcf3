//go:build unix

package process

import (
	"context"
	"os"
	"os/exec"
	"slices"
	"syscall"
)

// inheritedFD is the descriptor on which a detached process finds the file that it was started with.
const inheritedFD = 3

// selfCommand returns a command that runs this binary with [InternalCommand] and args. If wrapper is not empty, that
// command runs it.
func selfCommand(ctx context.Context, wrapper []string, args ...string) (*exec.Cmd, error) {
	executable, err := os.Executable()
	if err != nil {
		return nil, err
	}
	argv := slices.Concat(wrapper, []string{executable, InternalCommand}, args)
	return exec.CommandContext(ctx, argv[0], argv[1:]...), nil
}

// startInNewSession starts cmd so that it can outlive this process. It writes to log, and inherits file.
func startInNewSession(cmd *exec.Cmd, log, file *os.File) error {
	cmd.Stdout, cmd.Stderr = log, log
	cmd.ExtraFiles = []*os.File{file}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd.Start()
}
