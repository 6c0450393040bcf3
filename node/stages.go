package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/steps"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/checks"
	"github.com/muster-edge/muster/roles"
)

// Cloud-config stages that the agent runs. The names are Kairos's, unless noted.
const (
	// stageBootstrap runs before this node starts to discover its site.
	stageBootstrap = "kairos-agent.bootstrap"
	// stageBefore and stageAfter run around the first start of Kubernetes. The role is appended to them.
	stageBefore = "provider-kairos.bootstrap.before."
	stageAfter  = "provider-kairos.bootstrap.after."
	// stageRestart runs before this machine restarts under a lease. It is specific to Muster.
	stageRestart = "muster.restart"
	// stageCheck is the custom health check of the image and of the site. It is specific to Muster.
	stageCheck = "muster.check"
)

// stageTimeout stops a hung stage, which would otherwise block the node forever.
const stageTimeout = 10 * time.Minute

// restartStageTimeout limits stageRestart. A machine has ten minutes to start its lease, and the drain needs some of
// them.
const restartStageTimeout = 5 * time.Minute

// stageRunner runs the agent's stages, those of the OS image and those of the cloud-config.
type stageRunner struct {
	controller.Env

	config *config.Config
	// stages are those of the image, followed by those of config.
	stages stagespec.Stages
	// imageErr is why a stage of the image has no effect. It fails the health check, which may be that very stage.
	imageErr error
	// copyManifests is set if the image's manifests could not be copied when the agent started.
	copyManifests func() error

	dir  string // the run directory, which a reboot clears
	loop *controller.Loop
	// managed is false on a package installation, where no boot stage would remove what a step creates.
	managed    bool
	outputFile string // see [steps.Runner.OutputFile]

	// mu lets one stage run at a time, because yip has global state.
	mu sync.Mutex
}

// load reads the stages from the same sources as the boot stages. See [Options.StageSources].
func (s *stageRunner) load(src config.Sources) {
	s.stages = s.config.Stages()
	if len(src.Dirs) == 0 {
		return
	}
	all, err := config.LoadStages(src)
	if err == nil {
		s.stages = *all
	}
	if err = errors.Join(config.CheckDir(src.Dirs[0]), err); err != nil {
		s.imageErr = fmt.Errorf("load the image's stages: %w", err)
	}
}

// runOnce runs a stage once per boot. As in Kairos, a failure is reported and does not stop the node.
func (s *stageRunner) runOnce(ctx context.Context, name string) {
	marker := s.markerPath(name)
	if _, err := os.Stat(marker); !errors.Is(err, fs.ErrNotExist) {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	limited, cancel := context.WithTimeout(ctx, stageTimeout)
	defer cancel()
	err := steps.Runner{Log: s.Log, Managed: s.managed, OutputFile: s.outputFile}.RunStage(limited, name, s.stages)
	if ctx.Err() != nil {
		return // interrupted; the stage runs again at the next start
	}
	if err = errors.Join(err, markStageDone(marker, s.config.Stages().StageDigest(name))); err != nil {
		s.Log.Warn("stage failed", "stage", name, "error", err)
		s.Event("stage", "cloud-config stage "+name+" failed", err.Error())
		s.loop.Raise(condition.TypeConfigInvalid.Warning(
			"The cloud-config stage {stage} failed, and the node continues without it: {error}.",
			"stage", name, "error", sanitize.Line(err.Error())))
	}
}

func (s *stageRunner) markerPath(name string) string {
	return filepath.Join(s.dir, "stages", strings.ReplaceAll(name, "/", "-"))
}

// Superseded implements [configuration.Stages].
func (s *stageRunner) Superseded(c *config.Config) (names []string) {
	for _, kind := range stagespec.Kinds {
		for _, name := range kind.Names {
			ran, err := os.ReadFile(s.markerPath(name))
			if err == nil && string(ran) != c.Stages().StageDigest(name) {
				names = append(names, name)
			}
		}
	}
	return names
}

// output serves [api.GetStepOutput], also for the stages that ran before the agent.
func (s *stageRunner) output(context.Context, api.Empty) ([]string, error) {
	return steps.ReadOutput(s.outputFile)
}

// beforeRestart runs stageRestart. An error prevents the restart.
func (s *stageRunner) beforeRestart(ctx context.Context) error {
	return s.runWithTimeout(ctx, stageRestart, restartStageTimeout, s.Log)
}

// requireManifests calls copyManifests. If that fails, as on a full disk, so does the health check until a retry succeeds.
func (s *stageRunner) requireManifests(copyManifests func() error) {
	if copyManifests() != nil {
		s.copyManifests = copyManifests
	}
}

// hasCheck reports whether [stageRunner.Check] can fail.
func (s *stageRunner) hasCheck() bool {
	return s.imageErr != nil || s.copyManifests != nil || s.stages.HasStage(stageCheck)
}

// Check runs the custom health check. It runs twice a minute, so its steps are not logged.
func (s *stageRunner) Check(ctx context.Context) error {
	err := s.imageErr
	if err == nil && s.copyManifests != nil {
		s.mu.Lock()
		err = s.copyManifests()
		s.mu.Unlock()
	}
	if err != nil {
		return errors.New(sanitize.Line(err.Error()))
	}
	return s.runWithTimeout(ctx, stageCheck, checks.CustomTimeout, slog.New(slog.DiscardHandler))
}

// runWithTimeout runs a stage unconditionally, and returns its error.
func (s *stageRunner) runWithTimeout(ctx context.Context, name string, timeout time.Duration, log *slog.Logger) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := steps.Runner{Log: log, Managed: s.managed, OutputFile: s.outputFile}.RunStage(limited, name, s.stages)
	switch {
	case errors.Is(limited.Err(), context.DeadlineExceeded):
		return fmt.Errorf("stage %s timed out after %s", name, condition.FormatDuration(timeout))
	case err != nil:
		return errors.New(sanitize.Line(err.Error()))
	}
	return nil
}

// markStageDone records that a stage has run in this boot, and the digest of its steps in the configuration. Those of
// the image cannot change during a boot.
func markStageDone(marker, digest string) error {
	if err := os.MkdirAll(filepath.Dir(marker), 0o700); err != nil {
		return fmt.Errorf("record stage completion: %w", err)
	}
	if err := durable.WriteFile(marker, []byte(digest), 0o600); err != nil {
		return fmt.Errorf("record stage completion: %w", err)
	}
	return nil
}

// AroundK3sStart runs start between the stages of the role.
func (s *stageRunner) AroundK3sStart(ctx context.Context, role roles.Role, start func() error) error {
	s.runOnce(ctx, stageBefore+string(role))
	if err := start(); err != nil {
		return err
	}
	s.runOnce(ctx, stageAfter+string(role))
	return nil
}
