package osupgrade

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade"
)

// Fetcher writes the image that a rollout is about beside those in this machine's slots. What runs goes on meanwhile, and
// no boot tries the image before its turn (history S29). Beside a master that fetches the image for the next rollout it
// begins at once, so that the image is on all machines soon after it is on that one.
type Fetcher struct {
	Assessor  *assessment.BootAssessor
	Inventory *assessment.Inventory
	Slots     assessment.Slots
	Snapshot  func() (*site.Snapshot, error)
	// Stage writes the image of a source, no faster than rate in bytes a second (0: no limit), tells how far it is, and
	// returns what it was. It takes back what it began when ctx ends.
	Stage func(ctx context.Context, source string, rate int64, progress func(string)) (upgrade.Result, error)
	// Next is the image that a master beside this machine fetches for the next rollout, the zero value if none does.
	Next    func(*site.Snapshot) site.NextImage
	Preload *Preloader
	Changed func()
	Log     *slog.Logger

	// Only Run touches the fields below.
	failedJob fetchJob  // the image that it could not have
	failedAt  time.Time // when
	staged    string    // the digest of the image that it staged last

	mu                sync.Mutex
	progress, problem string
}

// fetchRetryInterval is between two tries. Run is called whenever something changes in the site, and a try is a lot of work for
// whoever has the image.
const fetchRetryInterval = 20 * time.Second

// fetchJob is an image that this machine is to have beside its own.
type fetchJob struct {
	site.NextImage
	version string
	// prefetch says that a master still checks it, and that nobody needs to hear what is wrong with it here.
	prefetch bool
}

// Run fetches the image that this machine lacks, and preloads the one that is staged.
func (f *Fetcher) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if f.Inventory == nil {
		return nil, nil
	}
	f.fetchWanted(ctx, s)
	if staged := f.Inventory.Staged(); f.Preload.isPending(staged) {
		f.setProgress("K3s imports its container images")
		f.Preload.run(ctx, staged)
		f.setProgress("")
	}
	return nil, nil
}

// fetchWanted returns when the image is staged, could not be fetched, or is no longer wanted.
func (f *Fetcher) fetchWanted(ctx context.Context, s *site.Snapshot) {
	image := f.nextJob(s)
	if image.Digest == "" {
		f.finish(nil)
		return
	}
	if f.failedJob == image && time.Since(f.failedAt) < fetchRetryInterval {
		return
	}
	err := f.fetch(ctx, image)
	if ctx.Err() != nil {
		return
	}
	if !f.Inventory.Has(image.Digest) { // the image may be quarantined now, or be in another slot
		f.Inventory.Refresh(ctx)
	}
	if err != nil {
		f.failedJob, f.failedAt = image, time.Now()
	}
	if err != nil && image.prefetch {
		f.Log.Debug("the next image cannot be fetched yet", "error", err)
		f.finish(nil)
		return
	}
	f.finish(err)
	if err != nil { // Rollout tells people
		return
	}
	f.Changed() // the others wait for it
}

// nextJob returns the image that this machine is to have beside its own, the zero value if there is none.
func (f *Fetcher) nextJob(s *site.Snapshot) (image fetchJob) {
	// On trial nothing may be staged. Who is ill with a good image may: the other one may be the cure.
	if !f.Inventory.Loaded() || (!f.Assessor.IsSettled() && f.Assessor.Verdict() != api.VerdictGood) {
		return fetchJob{}
	}
	at := rollout.MachineProgress(s.Rollout(time.Now()), string(s.Self))
	switch at.Step {
	case rollout.Staging, rollout.CatchingUp, rollout.Draining, rollout.Restarting: // what was staged may be damaged by now
		image.Digest, image.Source, image.version = at.Image.Digest, s.RolloutState.Source(at.Image.Digest), at.Image.Version
		image.LimitRate = s.RolloutState.Target.LimitRate
	case rollout.Done: // nothing that waits for its turn is lost
		image = fetchJob{NextImage: f.Next(s), prefetch: true}
	}
	if image.Digest == "" || f.Inventory.Has(image.Digest) {
		return fetchJob{}
	}
	return image
}

func (f *Fetcher) fetch(ctx context.Context, image fetchJob) error {
	// `muster rollout start` has staged the image on the master where somebody typed it, and people stage others by hand.
	if waiting, err := f.Slots.PendingDigest(); err != nil || waiting != f.Inventory.Staged() {
		f.Inventory.Refresh(ctx)
	}
	if f.Inventory.Has(image.Digest) {
		f.staged = image.Digest
		return nil
	}
	if other := f.Inventory.Staged(); image.prefetch && other != "" && other != f.staged {
		return errors.New("somebody has staged another image here, and the site has not decided on this one")
	}
	if image.Source == "" {
		return fmt.Errorf("nobody said where %s is to be had; `muster upgrade` installs it by hand", image.version)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() { // a newer target, or a person, may end it
		tick := time.NewTicker(5 * time.Second)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
			}
			now, err := f.Snapshot()
			if err == nil && f.nextJob(now).Digest != image.Digest {
				cancel()
			}
		}
	})
	result, err := f.Stage(ctx, image.Source, image.LimitRate, f.setProgress)
	if err != nil && ctx.Err() != nil {
		return nil // it is wanted no more
	}
	if err != nil {
		return err
	}
	if upgrade.Digest(result.ID) != image.Digest {
		return fmt.Errorf("%s holds %s (%.19s) for this machine, and the site's target is %.19s",
			image.Source, result.Version, upgrade.Digest(result.ID), image.Digest)
	}
	if result.Slot == upgrade.Staged {
		f.Inventory.RecordStaged(result)
	}
	f.staged = image.Digest
	return nil
}

// setProgress keeps how far it is, which is told here alone.
func (f *Fetcher) setProgress(progress string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.progress = progress
}

// finish keeps what is wrong, which everybody is told, until another try has ended.
func (f *Fetcher) finish(err error) {
	problem := ""
	if err != nil {
		problem = err.Error()
	}
	f.mu.Lock()
	changed := f.problem != problem
	f.progress, f.problem = "", problem
	f.mu.Unlock()
	if !changed {
		return
	}
	if err != nil {
		f.Log.Warn("the site's image cannot be fetched", "error", err)
	}
	f.Changed()
}

// Status says how far the image is, and what is wrong; both are "" while there is nothing to say.
func (f *Fetcher) Status() (progress, problem string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.progress, f.problem
}

const (
	// niceValue is the nice value of a fetch: whatever else the machine does comes first.
	niceValue = 10
	// timerSlack is how late the timers of a fetch may be. Without it, Go's runtime wakes up every 20 µs while the
	// program reads and writes files.
	timerSlack = time.Millisecond
	// cleanupTimeout is for how long an interrupted fetch may take back what it began.
	cleanupTimeout = 30 * time.Second
)

// Stage runs `muster upgrade --stage` in a process of its own: its memory is not the agent's, it gives way to
// everything else, and it goes by the machine's own configuration, as a person's would: who must have signed the image,
// and who mirrors the registry.
func Stage(ctx context.Context, source string, rate int64, progress func(string)) (result upgrade.Result, err error) {
	return result, runSubcommand(ctx, &result, progress, "upgrade", "--here", "--stage", "--source", source,
		"--limit-rate", strconv.FormatInt(rate, 10))
}

// ResolveTag runs `muster rollout published`, which goes by this machine's configuration, too.
func ResolveTag(ctx context.Context, tag string) (found rollout.PublishedTag, err error) {
	return found, runSubcommand(ctx, &found, func(string) {}, "rollout", "published", "--", tag)
}

// StageImage runs `muster rollout stage`: it writes the image beside this machine's own, as Stage does, and says what it is.
func StageImage(ctx context.Context, source string, rate int64) (image rollout.Image, err error) {
	return image, runSubcommand(ctx, &image, func(string) {}, "rollout", "stage", "--limit-rate", strconv.FormatInt(rate, 10),
		"--", source)
}

// ImportFromUSB runs `muster rollout stick`: it copies the newest image on a stick to this machine's cache, and says what it
// is. The zero value: there is none.
func ImportFromUSB(ctx context.Context) (found rollout.Image, err error) {
	return found, runSubcommand(ctx, &found, func(string) {}, "rollout", "stick")
}

// runSubcommand has this program do something in a process of its own, and reads the JSON that it prints.
func runSubcommand(ctx context.Context, result any, progress func(string), args ...string) error {
	executable, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, executable, slices.Insert(args, 2, "-o", "json")...)
	cmd.Cancel = func() error { return cmd.Process.Signal(unix.SIGINT) }
	cmd.WaitDelay = cleanupTimeout
	var out bytes.Buffer
	cmd.Stdout = &out
	stderr, err := cmd.StderrPipe()
	if err != nil {
		return err
	}
	if err := startLowPriority(cmd); err != nil {
		return fmt.Errorf("muster %s: %w", strings.Join(args, " "), err)
	}
	last := forwardLines(stderr, progress)
	if err := cmd.Wait(); err != nil {
		if last != "" {
			err = errors.New(last)
		}
		return err
	}
	if err := json.Unmarshal(out.Bytes(), result); err != nil {
		return fmt.Errorf("muster %s: %w", strings.Join(args, " "), err)
	}
	return nil
}

// startLowPriority starts a process that gives way to everything else. Linux keeps the nice value for each thread, and a
// Go program has several threads before its parent could set their values. So the process inherits the values from a
// thread that is used for nothing else.
func startLowPriority(cmd *exec.Cmd) error {
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // and not unlocked: the thread ends with this goroutine
		// Go never ends the main thread, which takes the agent's signals. Keep it locked, so the next try gets another.
		if unix.Gettid() == unix.Getpid() {
			defer runtime.UnlockOSThread()
			started <- startLowPriority(cmd)
			return
		}
		// Best effort: without these the fetch is done sooner, and the machine is busier.
		_ = unix.Setpriority(unix.PRIO_PROCESS, unix.Gettid(), niceValue)
		_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(timerSlack), 0, 0, 0)
		started <- cmd.Start()
	}()
	return <-started
}

// forwardLines hands on each line, and returns the last one: what went wrong, if anything did.
func forwardLines(from io.Reader, report func(string)) (last string) {
	lines := bufio.NewScanner(from)
	for lines.Scan() {
		if line := strings.TrimSpace(lines.Text()); line != "" {
			last = strings.TrimPrefix(line, "muster: ")
			report(last)
		}
	}
	return last
}
