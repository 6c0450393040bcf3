package takeover

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/user"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/muster-edge/muster/deploy/installer"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/sanitize"
)

// SSH is how this machine's ssh reaches another one: with the configuration, the keys and the known hosts of whoever
// types the command.
type SSH struct {
	Target string // as ssh takes it
}

// command runs ssh. login is another user than the target's; empty: that one.
func (s SSH) command(ctx context.Context, login, remote string) *exec.Cmd {
	args := []string{"-T", "-o", "ServerAliveInterval=5", "-o", "ServerAliveCountMax=6"}
	if login != "" { // who is there to answer a question has gone on with other work
		args = append(args, "-l", login, "-o", "BatchMode=yes", "-o", "ConnectTimeout=10")
	}
	cmd := exec.CommandContext(ctx, "ssh", append(args, "--", s.Target, remote)...)
	// Making an image ready takes root, and root has another ssh than the person who typed sudo.
	uid, err := strconv.ParseUint(os.Getenv("SUDO_UID"), 10, 32)
	if err != nil || os.Geteuid() != 0 {
		return cmd
	}
	sudoUser, err := user.LookupId(os.Getenv("SUDO_UID"))
	if err != nil {
		return cmd
	}
	gid, _ := strconv.ParseUint(sudoUser.Gid, 10, 32) // a number on Linux
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}}
	cmd.Env = append(os.Environ(), "HOME="+sudoUser.HomeDir) // for a ProxyCommand
	return cmd
}

// ErrUnreachable says that a machine does not answer any more.
var ErrUnreachable = errors.New("the machine does not answer")

// ErrOldSystem says that a machine runs what it ran before. Nothing was written to its disk.
var ErrOldSystem = errors.New("its old system is back")

const (
	// unreachableTimeout is how long a machine may be silent: it starts, or writes its disk under load.
	unreachableTimeout = 15 * time.Minute
	// pollInterval is the pause between two looks whether it has.
	pollInterval = 3 * time.Second
)

// Follow writes what the installer on the machine says until the machine has started from its disk.
func (s SSH) Follow(ctx context.Context, w io.Writer) error {
	if err := s.waitFor(ctx, stateLive); err != nil {
		return err
	}
	for {
		// It ends when the machine restarts, or the network is cut.
		show := s.command(ctx, "root", "journalctl -q -b -o cat -n all -f -u muster-install.service")
		show.Stdout = sanitize.Writer(w)
		_ = show.Run()
		err := s.waitFor(ctx, stateInstalled)
		if !errors.Is(err, errStillLive) {
			return err
		}
	}
}

// bootState is what runs on a machine, as far as ssh can tell.
type bootState int

// The others are exit codes that a shell has no use for.
const (
	stateUnreachable bootState = iota
	stateOld         bootState = 100 + iota
	stateLive
	stateInstalled
)

// errStillLive says that the connection was cut, and the installer is not done.
var errStillLive = errors.New("the installer still runs")

// waitFor returns once the machine answers as it should.
func (s SSH) waitFor(ctx context.Context, wanted bootState) error {
	oldSystemGone := wanted != stateLive // the old system answers for some seconds more, and that of a node until its turn comes
	for lastSeen := time.Now(); ; {
		state, err := s.probe(ctx)
		if state != stateUnreachable {
			lastSeen = time.Now()
		}
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil || state == wanted:
			return err
		case state == stateLive:
			return errStillLive
		case state == stateOld && oldSystemGone:
			return ErrOldSystem
		case time.Since(lastSeen) > unreachableTimeout:
			return ErrUnreachable
		}
		oldSystemGone = oldSystemGone || state == stateUnreachable
		_ = process.Sleep(ctx, pollInterval)
	}
}

// probe asks the machine what runs there. The installer lets in who could log in before; the installed system asks its
// configuration, and may refuse them.
func (s SSH) probe(ctx context.Context) (bootState, error) {
	cmd := s.command(ctx, "root", fmt.Sprintf("test ! -e %s || exit %d; test ! -e /run/muster/boot.json || exit %d; exit %d",
		installer.LiveModeFile, stateLive, stateInstalled, stateOld))
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	err := cmd.Run()
	var exit *exec.ExitError
	switch {
	case !errors.As(err, &exit):
		return stateUnreachable, err
	case strings.Contains(stderr.String(), "Host key verification failed"):
		return stateUnreachable, fmt.Errorf("the machine has another SSH host key than before: %s", sanitize.Line(stderr.String()))
	case strings.Contains(stderr.String(), "Permission denied"):
		return stateInstalled, nil
	}
	if state := bootState(exit.ExitCode()); state >= stateOld && state <= stateInstalled {
		return state, nil
	}
	return stateUnreachable, nil // ssh says 255
}
