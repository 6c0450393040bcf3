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

// command runs ssh. As is another user than the target's; empty: that one.
func (s SSH) command(ctx context.Context, as, remote string) *exec.Cmd {
	args := []string{"-T", "-o", "ServerAliveInterval=5", "-o", "ServerAliveCountMax=6"}
	if as != "" { // who is there to answer a question has gone on with other work
		args = append(args, "-l", as, "-o", "BatchMode=yes", "-o", "ConnectTimeout=10")
	}
	cmd := exec.CommandContext(ctx, "ssh", append(args, "--", s.Target, remote)...)
	// Making an image ready takes root, and root has another ssh than the person who typed sudo.
	uid, err := strconv.ParseUint(os.Getenv("SUDO_UID"), 10, 32)
	if err != nil || os.Geteuid() != 0 {
		return cmd
	}
	person, err := user.LookupId(os.Getenv("SUDO_UID"))
	if err != nil {
		return cmd
	}
	gid, _ := strconv.ParseUint(person.Gid, 10, 32) // a number on Linux
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}}
	cmd.Env = append(os.Environ(), "HOME="+person.HomeDir) // for a ProxyCommand
	return cmd
}

// ErrSilent says that a machine does not answer any more.
var ErrSilent = errors.New("the machine does not answer")

// ErrBack says that a machine runs what it ran before. Nothing was written to its disk.
var ErrBack = errors.New("its old system is back")

const (
	// patience is how long a machine may be silent: it starts, or writes its disk under load.
	patience = 15 * time.Minute
	// askAgain is the pause between two looks whether it has.
	askAgain = 3 * time.Second
)

// Follow writes what the installer on the machine says until the machine has started from its disk.
func (s SSH) Follow(ctx context.Context, w io.Writer) error {
	if err := s.await(ctx, isLive); err != nil {
		return err
	}
	for {
		// It ends when the machine restarts, or the network is cut.
		show := s.command(ctx, "root", "journalctl -q -b -o cat -n all -f -u muster-install.service")
		show.Stdout = sanitize.Writer(w)
		_ = show.Run()
		err := s.await(ctx, isInstalled)
		if !errors.Is(err, errStillLive) {
			return err
		}
	}
}

// answer is what runs on a machine, as far as ssh can tell.
type answer int

// The others are exit codes that a shell has no use for.
const (
	isAway answer = iota
	isOld  answer = 100 + iota
	isLive
	isInstalled
)

// errStillLive says that the connection was cut, and the installer is not done.
var errStillLive = errors.New("the installer still runs")

// await returns once the machine answers as it should.
func (s SSH) await(ctx context.Context, wanted answer) error {
	left := wanted != isLive // the old system answers for some seconds more, and that of a node until its turn comes
	for heard := time.Now(); ; {
		is, err := s.look(ctx)
		if is != isAway {
			heard = time.Now()
		}
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil || is == wanted:
			return err
		case is == isLive:
			return errStillLive
		case is == isOld && left:
			return ErrBack
		case time.Since(heard) > patience:
			return ErrSilent
		}
		left = left || is == isAway
		_ = process.Sleep(ctx, askAgain)
	}
}

// look asks the machine what runs there. The installer lets in who could log in before; the installed system asks its
// configuration, and may refuse them.
func (s SSH) look(ctx context.Context) (answer, error) {
	cmd := s.command(ctx, "root", fmt.Sprintf("test ! -e %s || exit %d; test ! -e /run/muster/boot.json || exit %d; exit %d",
		installer.LiveMode, isLive, isInstalled, isOld))
	var said bytes.Buffer
	cmd.Stderr = &said
	err := cmd.Run()
	var exit *exec.ExitError
	switch {
	case !errors.As(err, &exit):
		return isAway, err
	case strings.Contains(said.String(), "Host key verification failed"):
		return isAway, fmt.Errorf("the machine has another SSH host key than before: %s", sanitize.Line(said.String()))
	case strings.Contains(said.String(), "Permission denied"):
		return isInstalled, nil
	}
	if is := answer(exit.ExitCode()); is >= isOld && is <= isInstalled {
		return is, nil
	}
	return isAway, nil // ssh says 255
}
