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
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/upgrade/image"
)

// BackgroundTask is an operation that survives the user's session. It runs in a separate process, at most one per name.
// That process writes its output to a file, so that the same command can reattach.
type BackgroundTask struct {
	*cobra.Command
	name       string // names the task's files in the run directory
	title      string // names the task in messages
	killedHint string // the resulting state and next step if the process is killed
	args       []string

	start      time.Time
	interrupts chan os.Signal
	progress   *cmdutil.Meter
	clock      time.Time // time of the displayed message, which may predate this command
	pid        int
	done       <-chan struct{} // this command's context, set once it has attached to the task
}

// jobMessage is one JSON line in a task's output file.
type jobMessage struct {
	At time.Time `json:"at"`
	// PID and Args are set in the first message.
	PID      int             `json:"pid,omitempty"`
	Args     []string        `json:"args,omitempty"`
	Progress *image.Progress `json:"progress,omitempty"`
	Out      string          `json:"out,omitempty"` // for standard output
	Err      string          `json:"err,omitempty"` // for standard error
	// Exit is set in the last message.
	Exit *int `json:"exit,omitempty"`
}

// RunInBackground enables background tasks. Most tests disable it to run commands in-process.
var RunInBackground = true

// BackgroundCommand is the internal command that runs a background task.
const BackgroundCommand = "background"

// NewBackgroundCommand returns the hidden command of the background process. It runs the user's command with --here.
func NewBackgroundCommand() *cobra.Command {
	return &cobra.Command{
		Use: BackgroundCommand, DisableFlagParsing: true,
		Short: "Run a command as a background task",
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

// jobWriter encodes a command's output as jobMessages.
type jobWriter struct {
	w        io.Writer
	isStdout bool // the output is for standard output
}

func (r jobWriter) send(w jobMessage) {
	w.At = time.Now()
	_ = json.NewEncoder(r.w).Encode(w) // the task continues even if its output is lost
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

// Run starts the task with the given standard input, or attaches to the same task if it is already running, and returns
// its result. handled is false if the task cannot run in the background; the caller must then run it in-process.
func (t *BackgroundTask) Run(stdin []byte) (handled bool, err error) {
	if !RunInBackground || slices.ContainsFunc(t.args, isProcessLocalPath) {
		return false, nil
	}
	t.interrupts = make(chan os.Signal, 1)
	signal.Notify(t.interrupts, os.Interrupt)
	defer signal.Stop(t.interrupts)
	t.start = time.Now()
	if err = t.Job().Start(append([]string{BackgroundCommand}, t.args...), stdin); err == nil {
		if err = t.follow(); t.pid > 0 {
			return true, err
		}
	}
	fmt.Fprintf(t.ErrOrStderr(), "warning: the %s cannot run in the background and will stop when this session "+
		"ends: %v\n", t.title, err)
	return false, nil
}

// isProcessLocalPath reports whether an argument names a file that only this process has open, as with `--key <(…)` in
// a shell.
func isProcessLocalPath(arg string) bool {
	return slices.ContainsFunc([]string{"/dev/fd/", "/dev/stdin", "/proc/self/"}, func(path string) bool {
		return strings.Contains(arg, path)
	})
}

// Job returns the task's process.
func (t *BackgroundTask) Job() process.Job {
	return process.Job{Dir: cmdutil.RunDir(t.Command), Name: t.name}
}

// follow displays the background process's output until it exits, and returns its result.
func (t *BackgroundTask) follow() error {
	msg, err := t.Job().Follow(t.wait)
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
	exited := false // keep reading to EOF, so that the lock is free for the next command
	for lines.Scan() {
		var msg jobMessage
		if json.Unmarshal(lines.Bytes(), &msg) != nil {
			t.progress.Println(lines.Text()) // raw output, such as a crash trace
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
		return errors.New("the background process did not start")
	}
	return fmt.Errorf("the %s was killed; %s", t.title, t.killedHint)
}

func (t *BackgroundTask) display(msg jobMessage) error {
	t.clock = msg.At
	switch {
	case msg.PID > 0:
		t.pid = msg.PID
		if !slices.Equal(msg.Args, t.args) {
			return cmdutil.RefusedError(fmt.Errorf(
				"another %s is in progress; run `muster %s` to attach to it", t.title, strings.Join(msg.Args, " ")))
		}
		t.done = t.Context().Done()
		t.progress.Started = msg.At
		if msg.At.Before(t.start) {
			t.progress.Println("attached to the " + t.title + " in progress; Ctrl-C stops it, but closing this session does not")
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
		return &api.ExitError{Code: *msg.Exit, Err: errors.New("")} // the task has printed its own error
	}
	return nil
}

// wait is called while there is no new output. Ctrl-C stops the background task. If this command is terminated in any
// other way, the task keeps running.
func (t *BackgroundTask) wait() error {
	select {
	case <-t.done:
		t.done = nil
		signal.Stop(t.interrupts) // any interrupt is now in the channel
		if len(t.interrupts) == 0 {
			return cmdutil.TimeoutError(fmt.Errorf("detached; the %s continues in the background. Run the same "+
				"command to reattach", t.title))
		}
		if err := unix.Kill(t.pid, unix.SIGTERM); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("stop the %s: %w", t.title, err)
		}
	case <-time.After(cmdutil.RedrawInterval):
	}
	t.clock = time.Now()
	t.progress.Tick()
	return nil
}

// UpgradeTask returns the background task that runs this process's `muster os upgrade`.
func UpgradeTask(c *cobra.Command) *BackgroundTask {
	return &BackgroundTask{
		Command: c, name: "upgrade", title: "upgrade", args: os.Args[1:],
		killedHint: "run `muster os status` to check the slots, or the same command to resume",
	}
}

// WindowTask returns the background task that serves this machine's enrolment window, so that the window stays open
// after the user logs out.
func WindowTask(c *cobra.Command, args ...string) *BackgroundTask {
	return &BackgroundTask{
		Command: c, name: "window", title: "enrolment", args: args, killedHint: "run the same command to resume it",
	}
}
