// Package steps runs the steps of package stagespec on a Linux machine, with yip.
package steps

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"reflect"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/mudler/yip/pkg/executor"
	"github.com/mudler/yip/pkg/logger"
	"github.com/mudler/yip/pkg/plugins"
	"github.com/mudler/yip/pkg/schema"
	"github.com/twpayne/go-vfs/v5"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/internal/fetch"
)

// Shell runs the commands of steps.
type Shell interface {
	// Run runs a command with sh -c and returns its output. The error must not contain the command, which may include a
	// secret.
	Run(ctx context.Context, line string) (output string, err error)
}

// Runner runs the stages of a configuration through yip, in this process.
type Runner struct {
	Log       *slog.Logger      // nil: slog.Default()
	Shell     Shell             // nil: the system's sh
	FS        vfs.FS            // nil: the system's
	HTTP      *http.Client      // fetches SSH keys; nil: http.DefaultClient
	Completed *stagespec.Stages // steps that have already run; may be nil
	// OutputFile keeps the output of failed commands for [ReadOutput]. If it is empty, the output is discarded.
	OutputFile string
	// Previous holds the stages before a configuration change. OnNewStepError is called with the errors of steps that
	// are not in Previous.
	Previous       *stagespec.Stages
	OnNewStepError func(error)
	// Managed is true if the stages are the configuration of a machine that runs a Muster OS image. The runner then
	// lists the persistent files that steps write, and removes those that have left the configuration (see filelist.go).
	Managed bool

	machine *machine // nil: no files are listed
}

// RunStage runs NAME.before, NAME and NAME.after, continuing after a step fails. The error joins the errors of all
// steps, each with its stage and step name. Steps whose conditions do not hold are skipped.
func (r Runner) RunStage(ctx context.Context, name string, s stagespec.Stages) error {
	stages, err := s.Steps()
	if err != nil {
		return fmt.Errorf("run stage %q: %w", name, err)
	}
	var errs []error
	done := map[string][]schema.Stage{}
	if r.Completed != nil {
		if done, err = r.Completed.Steps(); err != nil {
			return fmt.Errorf("run stage %q: %w", name, err)
		}
	}
	previous := map[string][]schema.Stage{}
	if r.Previous != nil {
		if previous, err = r.Previous.Steps(); err != nil {
			return fmt.Errorf("run stage %q: %w", name, err)
		}
		previous["initramfs.after"] = append(previous["initramfs.after"], r.Previous.SSHDStep(previous))
	}
	if r.Managed && name != "rootfs" { // the persistent partition is not mounted yet
		r.machine = newMachine(r.files(), s)
		errs = append(errs, r.machine.prepareStage(name))
		if name == "initramfs" {
			errs = append(errs, r.CopyImageManifests())
		}
	}
	if last := name + ".after"; name == "initramfs" {
		errs = append(errs, vfs.MkdirAll(r.files(), keysDir, 0o755)) // so that sshd is configured before it starts
		stages[last] = append(stages[last], s.SSHDStep(stages))
		if r.Completed != nil {
			done[last] = append(done[last], r.Completed.SSHDStep(done))
		}
	}
	for _, part := range stagespec.StageSuffixes {
		steps := slices.DeleteFunc(stages[name+part], func(step schema.Stage) bool {
			return slices.ContainsFunc(done[name+part], func(d schema.Stage) bool { return reflect.DeepEqual(d, step) })
		})
		if len(steps) > 0 {
			errs = append(errs, r.run(ctx, name+part, steps, previous[name+part]))
		}
	}
	return errors.Join(append(errs, r.configureSSHD(ctx))...)
}

// prepareStage removes the files that have left the configuration, each in the first boot stage in which its file system
// is mounted.
func (m *machine) prepareStage(name string) error {
	switch name {
	case "initramfs":
		return errors.Join(m.prepareLogins(), m.removeUndeclared(m.exists))
	case "boot":
		return m.removeUndeclared(func(listedFile) bool { return true })
	}
	return nil
}

// run runs one stage with yip.
func (r Runner) run(ctx context.Context, stage string, steps, previous []schema.Stage) error {
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("run stage %q: %w", stage, err)
	}
	log := cmp.Or(r.Log, slog.Default())
	yip := executor.NewExecutor(executor.WithLogger(nopLogger{}))
	steps, previous = stagespec.NormalizeSteps(stagespec.SortSteps(steps)), stagespec.NormalizeSteps(stagespec.SortSteps(previous))
	blame := func(step schema.Stage, err error) {
		if r.OnNewStepError != nil && !slices.ContainsFunc(previous, func(f schema.Stage) bool { return reflect.DeepEqual(f, step) }) {
			r.OnNewStepError(err)
		}
	}
	yip.Plugins(r.wrapActions(ctx, log, stage, r.actions(ctx, stage), blame))
	// Pass the steps as structs. As YAML they would be parsed again, and one string with a leading space would fail the
	// stage for all files (see quoteStrings).
	yipConfig := schema.YipConfig{Stages: map[string][]schema.Stage{stage: steps}}
	return flattenErrors(yip.Apply(stage, yipConfig, r.files(), console{ctx: ctx, shell: r.shell()}))
}

func (r Runner) files() vfs.FS {
	if r.FS == nil {
		return vfs.OSFS
	}
	return r.FS
}

func (r Runner) shell() Shell {
	if r.Shell == nil {
		return systemShell{}
	}
	return r.Shell
}

// actions returns yip's plugins or their replacements, in the order of yip's executor.NewExecutor.
func (r Runner) actions(ctx context.Context, stage string) []executor.Plugin {
	listFiles := func(_ logger.Interface, step schema.Stage, _ vfs.FS, _ plugins.Console) error {
		if r.machine == nil {
			return nil
		}
		return r.machine.addToList(stagespec.PlacedStep{Phase: stage, Stage: step}.Declarations()...)
	}
	return []executor.Plugin{
		listFiles, plugins.DNS, downloadFiles, plugins.Git, plugins.Entities, ensureDirs, r.writeStepFiles,
		plugins.Commands, plugins.DeleteEntities, plugins.Hostname, plugins.Sysctl,
		ensureUsers, authorizeKeys, fetchKeysAction(ctx, r.HTTP), plugins.LoadModules,
		plugins.Timesyncd, plugins.Systemctl, plugins.Environment, plugins.SystemdFirstboot, plugins.DataSources,
		applyLayout, plugins.PackagePins, plugins.Packages, plugins.UnpackImage,
	}
}

// applyLayout applies a disk layout, except in a live system, where the disks may belong to another installation and
// the installer must confirm first. It also skips Muster's partitions: Kairos images create theirs this way, and
// duplicate labels break a machine.
func applyLayout(l logger.Interface, step schema.Stage, files vfs.FS, c plugins.Console) error {
	if _, err := files.Stat("/run/cos/live_mode"); err == nil || stagespec.IsMusterLayout(step.Layout) {
		return nil
	}
	return plugins.Layout(l, step, files, c)
}

// ensureDirs creates directories, with mode 0755 by default. It leaves an existing directory unchanged if only its path
// is given, whereas yip would reset its owner (kairos#4707).
func ensureDirs(l logger.Interface, step schema.Stage, files vfs.FS, c plugins.Console) error {
	step.Directories = slices.DeleteFunc(slices.Clone(step.Directories), func(d schema.Directory) bool {
		_, err := files.Stat(d.Path)
		return err == nil && d == schema.Directory{Path: d.Path}
	})
	for i := range step.Directories {
		d := &step.Directories[i]
		if info, err := files.Stat(d.Path); err == nil && d.Permissions == 0 {
			d.Permissions = uint32(info.Mode() &^ fs.ModeType)
		}
		d.Permissions = cmp.Or(d.Permissions, 0o755)
	}
	err := flattenErrors(plugins.EnsureDirectories(l, step, files, c))
	for _, d := range step.Directories { // undo the umask
		if err == nil {
			err = files.Chmod(d.Path, fs.FileMode(d.Permissions))
		}
	}
	return err
}

// wrapActions adds the step's name to errors and checks ctx before each action. yip does neither.
func (r Runner) wrapActions(
	ctx context.Context, log *slog.Logger, stage string, actions []executor.Plugin, blame func(schema.Stage, error),
) []executor.Plugin {
	out := make([]executor.Plugin, len(actions))
	for i, action := range actions {
		out[i] = func(l logger.Interface, step schema.Stage, files vfs.FS, _ plugins.Console) error {
			if i == 0 {
				log.Debug("step", "stage", stage, "step", step.Name)
			}
			err := ctx.Err()
			if err == nil {
				err = action(l, step, files, console{ctx, r.shell(), r.OutputFile, fmt.Sprintf("stage %q, step %q", stage, step.Name)})
			}
			if err = fetch.CleanError(flattenErrors(err)); err == nil {
				return nil
			}
			if step.Name != "" {
				err = fmt.Errorf("step %q: %w", step.Name, err)
			}
			err = fmt.Errorf("run stage %q: %w", stage, err)
			blame(step, err)
			return err
		}
	}
	return out
}

// flattenErrors converts yip's multi-error, whose message starts with a count, to a joined error. Call it before
// joining a plugin's error with others.
func flattenErrors(err error) error {
	multi, ok := err.(interface{ WrappedErrors() []error })
	if !ok {
		return err
	}
	var all []error
	for _, one := range multi.WrappedErrors() {
		all = append(all, flattenErrors(one))
	}
	return errors.Join(all...)
}

// systemShell runs commands with the system's sh.
type systemShell struct{}

func (systemShell) Run(ctx context.Context, line string) (string, error) {
	cmd := exec.CommandContext(ctx, "sh", "-c", line)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	// Avoid a pipe: a background process would hold it open, and would be killed when it is closed.
	fd, err := unix.MemfdCreate("output", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return "", fmt.Errorf("run command: %w", err)
	}
	output := os.NewFile(uintptr(fd), "output")
	defer output.Close() // read-only
	cmd.Stdout, cmd.Stderr = output, output
	exited := make(chan struct{})
	var trimming sync.WaitGroup
	trimming.Go(func() { trimOutput(output, exited) })
	err = cmd.Run()
	close(exited)
	trimming.Wait()
	// A background process may write indefinitely. Seal the file, so that its writes fail from now on.
	if _, e := unix.FcntlInt(output.Fd(), unix.F_ADD_SEALS, unix.F_SEAL_GROW); e != nil {
		err = errors.Join(err, fmt.Errorf("seal command output: %w", e))
	}
	size, _ := output.Seek(0, io.SeekEnd) // cannot fail for a file in memory
	text, failed := io.ReadAll(io.NewSectionReader(output, max(0, size-maxOutput), maxOutput))
	return string(text), errors.Join(err, failed)
}

// maxOutput limits the captured output of a command, in bytes from its end.
const maxOutput = 1 << 20

// trimOutput repeatedly frees the memory of all but the last [maxOutput] bytes of a file, until exited is closed.
func trimOutput(output *os.File, exited <-chan struct{}) {
	for tick := time.Tick(20 * time.Millisecond); ; {
		select {
		case <-exited:
			return
		case <-tick:
		}
		if info, err := output.Stat(); err == nil && info.Size() > maxOutput {
			const punchHole = unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE
			_ = unix.Fallocate(int(output.Fd()), punchHole, 0, info.Size()-maxOutput) // tmpfs supports it
		}
	}
}

// console runs the commands of yip's actions.
type console struct {
	ctx   context.Context // yip's interface takes no context
	shell Shell
	// outputFile and step are empty for conditions, which are expected to fail.
	outputFile, step string
}

func (c console) Run(line string, _ ...func(*exec.Cmd)) (string, error) {
	out, err := c.shell.Run(c.ctx, line)
	if err == nil {
		return out, nil
	}
	if out != "" && c.outputFile != "" && saveFailure(c.outputFile, c.step, line, out, err) == nil {
		err = fmt.Errorf("%w (`muster logs steps` shows its output)", err)
	}
	return "", fmt.Errorf("command failed: %w", err) // yip would add the output to its error
}

// Start runs a command that yip built, and waits for it as yip expects.
func (c console) Start(cmd *exec.Cmd, opts ...func(*exec.Cmd)) error {
	for _, opt := range opts {
		opt(cmd)
	}
	if err := c.ctx.Err(); err != nil {
		return err
	}
	return cmd.Run()
}

func (c console) RunTemplate(items []string, template string) error {
	var errs []error
	for _, item := range items {
		if _, err := c.Run(fmt.Sprintf(template, item)); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", item, err))
		}
	}
	return errors.Join(errs...)
}

// nopLogger discards yip's log, which contains whole steps and their secrets. yip also returns its errors.
type nopLogger struct{}

func (nopLogger) Info(...any)           {}
func (nopLogger) Infof(string, ...any)  {}
func (nopLogger) Warn(...any)           {}
func (nopLogger) Warnf(string, ...any)  {}
func (nopLogger) Debug(...any)          {}
func (nopLogger) Debugf(string, ...any) {}
func (nopLogger) Error(...any)          {}
func (nopLogger) Errorf(string, ...any) {}
func (nopLogger) Trace(...any)          {}
func (nopLogger) Tracef(string, ...any) {}
func (nopLogger) Fatal(...any)          {}
func (nopLogger) Fatalf(string, ...any) {}
func (nopLogger) Panic(...any)          {}
func (nopLogger) Panicf(string, ...any) {}
