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

// backgroundTask is work that goes on when the session ends in which somebody typed the command. A process of its own
// does it, one of each name at a time. It writes what it says into a file, where the same command reads it again.
type backgroundTask struct {
	*cobra.Command
	name       string // of the work, and of its files in the run directory
	killedHint string // what is left, and what to do, when somebody kills the process
	args       []string

	start      time.Time
	interrupts chan os.Signal
	progress   *cmdutil.Meter
	clock      time.Time // of what is shown: some of it was said before this command came
	pid        int
	done       <-chan struct{} // this command, once it is known whose work it shows
}

// jobMessage is a line of that file, in JSON.
type jobMessage struct {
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

// runInBackground has commands work in the background. Most tests want them in their own process.
var runInBackground = true

const backgroundCommand = "background"

// newBackgroundCommand is what the process runs: the command that was typed, with --here.
func newBackgroundCommand() *cobra.Command {
	return &cobra.Command{
		Use: backgroundCommand, Hidden: true, DisableFlagParsing: true,
		Short: "Do what another command of this program has begun",
		RunE: func(c *cobra.Command, args []string) error {
			process.EnterJob()
			r := jobWriter{w: c.OutOrStdout()}
			r.send(jobMessage{PID: os.Getpid(), Args: args})
			root := c.Root()
			root.SetArgs(append(args, "--here"))
			root.SetOut(jobWriter{w: r.w, isStdout: true})
			root.SetErr(r)
			code := cmdutil.HandleError(root.ExecuteContext(c.Context()), r)
			r.send(jobMessage{Exit: &code})
			return nil
		},
	}
}

// jobWriter makes words of what a command writes.
type jobWriter struct {
	w        io.Writer
	isStdout bool // what it writes is for standard output
}

func (r jobWriter) send(w jobMessage) {
	w.At = time.Now()
	_ = json.NewEncoder(r.w).Encode(w) // the work goes on, whether it is heard or not
}

// ForwardProgress implements [cmdutil.ProgressForwarder].
func (r jobWriter) ForwardProgress(p image.Progress) { r.send(jobMessage{Progress: &p}) }

func (r jobWriter) Write(text []byte) (int, error) {
	if r.isStdout {
		r.send(jobMessage{Out: string(text)})
	} else {
		r.send(jobMessage{Err: string(text)})
	}
	return len(text), nil
}

// run does the work with what is given on standard input, or shows the same work that is under way. It returns as that
// ends. handled is false where the work cannot be done in the background: the caller does it in this process.
func (t *backgroundTask) run(stdin []byte) (handled bool, err error) {
	if !runInBackground || slices.ContainsFunc(t.args, isProcessLocalPath) {
		return false, nil
	}
	t.interrupts = make(chan os.Signal, 1)
	signal.Notify(t.interrupts, os.Interrupt)
	defer signal.Stop(t.interrupts)
	t.start = time.Now()
	if err = t.job().Start(append([]string{backgroundCommand}, t.args...), stdin); err == nil {
		if err = t.follow(); t.pid > 0 {
			return true, err
		}
	}
	fmt.Fprintf(t.ErrOrStderr(), "muster: the end of this session ends the %s, too: %v\n", t.name, err)
	return false, nil
}

// isProcessLocalPath tells whether an argument names a file that only this process has open, as `--key <(…)` does in a
// shell.
func isProcessLocalPath(arg string) bool {
	return slices.ContainsFunc([]string{"/dev/fd/", "/dev/stdin", "/proc/self/"}, func(path string) bool {
		return strings.Contains(arg, path)
	})
}

func (t *backgroundTask) job() process.Job {
	return process.Job{Dir: cmdutil.RunDir(t.Command), Name: t.name}
}

// follow shows what the process says, and returns as that ends.
func (t *backgroundTask) follow() error {
	msg, err := t.job().Follow(t.wait)
	if err != nil {
		return err
	}
	defer msg.Close()
	w := t.ErrOrStderr()
	t.clock = t.start
	t.progress = cmdutil.NewMeter(w, func() int { return cmdutil.TerminalWidth(w) }, func() time.Time { return t.clock })
	defer t.progress.Close()
	lines := bufio.NewScanner(msg)
	var result error
	exited := false // all is read nevertheless: then the lock is free for the next command
	for lines.Scan() {
		var msg jobMessage
		if json.Unmarshal(lines.Bytes(), &msg) != nil {
			t.progress.Println(lines.Text()) // a program that crashes has words of its own
			continue
		}
		err := t.display(msg)
		if msg.Exit != nil {
			exited, result = true, err
		} else if err != nil {
			return err
		}
	}
	if err := lines.Err(); err != nil || exited {
		return errors.Join(result, err)
	}
	if t.pid == 0 {
		return errors.New("its process did not start")
	}
	return fmt.Errorf("the %s was killed; %s", t.name, t.killedHint)
}

func (t *backgroundTask) display(msg jobMessage) error {
	t.clock = msg.At
	switch {
	case msg.PID > 0:
		t.pid = msg.PID
		if !slices.Equal(msg.Args, t.args) {
			return cmdutil.RefusedError(fmt.Errorf(
				"refused: another %s is at work, and `muster %s` shows it", t.name, strings.Join(msg.Args, " ")))
		}
		t.done = t.Context().Done()
		t.progress.Started = msg.At
		if msg.At.Before(t.start) {
			t.progress.Println("this " + t.name + " is at work already; Ctrl-C stops it, the end of this session does not")
		}
	case msg.Progress != nil:
		t.progress.ShowProgress(*msg.Progress)
	case msg.Out != "":
		t.progress.Pause()
		_, err := io.WriteString(t.OutOrStdout(), msg.Out)
		return err
	case msg.Err != "":
		t.progress.Println(strings.TrimSuffix(msg.Err, "\n"))
	case msg.Exit != nil && *msg.Exit != api.ExitOK:
		return &api.ExitError{Code: *msg.Exit, Err: errors.New("")} // it has said why
	}
	return nil
}

// wait is called while nothing new is said. A person who interrupts this command means the work; whatever else ends the
// command does not.
func (t *backgroundTask) wait() error {
	select {
	case <-t.done:
		t.done = nil
		signal.Stop(t.interrupts) // if there was an interrupt, the channel has it now
		if len(t.interrupts) == 0 {
			return cmdutil.TimeoutError(fmt.Errorf("this command ends, and the %s goes on: the same command shows it", t.name))
		}
		if err := unix.Kill(t.pid, unix.SIGTERM); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("stop the %s: %w", t.name, err)
		}
	case <-time.After(cmdutil.RedrawInterval):
	}
	t.clock = time.Now()
	t.progress.Tick()
	return nil
}
