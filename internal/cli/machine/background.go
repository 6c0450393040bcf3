package machine

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/cli/cmdutil"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/upgrade/image"
)

// background is work that goes on when the session ends in which somebody typed the command. A process of its own does
// it, one of each name at a time. It writes what it says into a file, where the same command reads it again.
type background struct {
	*cobra.Command
	name string // of the work, and of its files in the run directory
	rest string // what is left, and what to do, when somebody kills the process
	args []string

	began      time.Time
	interrupts chan os.Signal
	progress   *cmdutil.Meter
	clock      time.Time // of what is shown: some of it was said before this command came
	process    int
	ended      <-chan struct{} // this command, once it is known whose work it shows
}

// word is a line of that file, in JSON.
type word struct {
	At time.Time `json:"at"`
	// PID and Args are in the first one.
	PID      int             `json:"pid,omitempty"`
	Args     []string        `json:"args,omitempty"`
	Progress *image.Progress `json:"progress,omitempty"`
	Out      string          `json:"out,omitempty"` // for standard output
	Err      string          `json:"err,omitempty"` // for standard error
	// Exit is in the last one.
	Exit *int `json:"exit,omitempty"`
}

// outlives has commands work in the background. Most tests want them in their own process.
var outlives = true

const backgroundCommand = "background"

// newBackgroundCommand is what the process runs: the command that was typed, with --here.
func newBackgroundCommand() *cobra.Command {
	return &cobra.Command{
		Use: backgroundCommand, Hidden: true, DisableFlagParsing: true,
		Short: "Do what another command of this program has begun",
		RunE: func(c *cobra.Command, args []string) error {
			process.EnterJob()
			r := relay{to: c.OutOrStdout()}
			r.tell(word{PID: os.Getpid(), Args: args})
			root := c.Root()
			root.SetArgs(append(args, "--here"))
			root.SetOut(relay{to: r.to, out: true})
			root.SetErr(r)
			code := cmdutil.Finish(root.ExecuteContext(c.Context()), r)
			r.tell(word{Exit: &code})
			return nil
		},
	}
}

// relay makes words of what a command writes.
type relay struct {
	to  io.Writer
	out bool // what it writes is for standard output
}

func (r relay) tell(w word) {
	w.At = time.Now()
	_ = json.NewEncoder(r.to).Encode(w) // the work goes on, whether it is heard or not
}

// ForwardProgress implements [cmdutil.ProgressForwarder].
func (r relay) ForwardProgress(p image.Progress) { r.tell(word{Progress: &p}) }

func (r relay) Write(text []byte) (int, error) {
	if r.out {
		r.tell(word{Out: string(text)})
	} else {
		r.tell(word{Err: string(text)})
	}
	return len(text), nil
}

// run does the work with what is given on standard input, or shows the same work that is under way. It returns as that
// ends. taken is false where the work cannot be done in the background: the caller does it in this process.
func (b *background) run(given []byte) (taken bool, err error) {
	if !outlives || slices.ContainsFunc(b.args, opensHere) {
		return false, nil
	}
	b.interrupts = make(chan os.Signal, 1)
	signal.Notify(b.interrupts, os.Interrupt)
	defer signal.Stop(b.interrupts)
	b.began = time.Now()
	if err = b.job().Start(append([]string{backgroundCommand}, b.args...), given); err == nil {
		if err = b.follow(); b.process > 0 {
			return true, err
		}
	}
	fmt.Fprintf(b.ErrOrStderr(), "muster: the end of this session ends the %s, too: %v\n", b.name, err)
	return false, nil
}

// opensHere tells whether an argument names a file that only this process has open, as `--key <(…)` does in a shell.
func opensHere(arg string) bool {
	return slices.ContainsFunc([]string{"/dev/fd/", "/dev/stdin", "/proc/self/"}, func(path string) bool {
		return strings.Contains(arg, path)
	})
}

func (b *background) job() process.Job {
	return process.Job{Dir: cmdutil.RunDir(b.Command), Name: b.name}
}

// follow shows what the process says, and returns as that ends.
func (b *background) follow() error {
	said, err := b.job().Follow(b.wait)
	if err != nil {
		return err
	}
	defer said.Close()
	w := b.ErrOrStderr()
	b.clock = b.began
	b.progress = cmdutil.NewMeter(w, func() int { return cmdutil.Columns(w) }, func() time.Time { return b.clock })
	defer b.progress.Close()
	lines := bufio.NewScanner(said)
	var result error
	ended := false // all is read nevertheless: then the lock is free for the next command
	for lines.Scan() {
		var said word
		if json.Unmarshal(lines.Bytes(), &said) != nil {
			b.progress.Println(lines.Text()) // a program that crashes has words of its own
			continue
		}
		err := b.show(said)
		if said.Exit != nil {
			ended, result = true, err
		} else if err != nil {
			return err
		}
	}
	if err := lines.Err(); err != nil || ended {
		return errors.Join(result, err)
	}
	if b.process == 0 {
		return errors.New("its process did not start")
	}
	return fmt.Errorf("the %s was killed; %s", b.name, b.rest)
}

func (b *background) show(said word) error {
	b.clock = said.At
	switch {
	case said.PID > 0:
		b.process = said.PID
		if !slices.Equal(said.Args, b.args) {
			return &api.ExitError{Code: api.ExitRefused, Err: fmt.Errorf(
				"refused: another %s is at work, and `muster %s` shows it", b.name, strings.Join(said.Args, " "))}
		}
		b.ended = b.Context().Done()
		b.progress.Started = said.At
		if said.At.Before(b.began) {
			b.progress.Println("this " + b.name + " is at work already; Ctrl-C stops it, the end of this session does not")
		}
	case said.Progress != nil:
		b.progress.ShowProgress(*said.Progress)
	case said.Out != "":
		b.progress.Pause()
		_, err := io.WriteString(b.OutOrStdout(), said.Out)
		return err
	case said.Err != "":
		b.progress.Println(strings.TrimSuffix(said.Err, "\n"))
	case said.Exit != nil && *said.Exit != api.ExitDone:
		return &api.ExitError{Code: *said.Exit, Err: errors.New("")} // it has said why
	}
	return nil
}

// wait is called while nothing new is said. A person who interrupts this command means the work; whatever else ends the
// command does not.
func (b *background) wait() error {
	select {
	case <-b.ended:
		b.ended = nil
		signal.Stop(b.interrupts) // if there was an interrupt, the channel has it now
		if len(b.interrupts) == 0 {
			return &api.ExitError{Code: api.ExitTimeout, Err: fmt.Errorf(
				"this command ends, and the %s goes on: the same command shows it", b.name)}
		}
		if err := unix.Kill(b.process, unix.SIGTERM); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("stop the %s: %w", b.name, err)
		}
	case <-time.After(cmdutil.RedrawEvery):
	}
	b.clock = time.Now()
	b.progress.Tick()
	return nil
}
