package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/internal/config/steps"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/roles"
)

// Stages of the cloud-config that the agent runs, by Kairos's names.
const (
	// stageBootstrap runs before this node looks for its site.
	stageBootstrap = "kairos-agent.bootstrap"
	// stageBefore and stageAfter run around the first start of Kubernetes, with
	// the role for their end.
	stageBefore = "provider-kairos.bootstrap.before."
	stageAfter  = "provider-kairos.bootstrap.after."
	// stageRestart runs before this machine restarts in its turn. It is Muster's own.
	stageRestart = "muster.restart"
	// stageCheck says whether this machine does what its owner has it for. It is Muster's own, too.
	stageCheck = "muster.check"
)

// stageTimeout ends a stage that hangs: it must not keep a node out for ever.
const stageTimeout = 10 * time.Minute

// restartStageTimeout is that of stageRestart: a machine has ten minutes to begin its turn, and its pods take some of them.
const restartStageTimeout = 5 * time.Minute

// checkStageTimeout is that of stageCheck: what takes longer to answer does not work.
const checkStageTimeout = time.Minute

// stageRunner runs the agent's stages of the cloud-config.
type stageRunner struct {
	controller.Env

	config *config.Config
	dir    string // the run directory, which a reboot clears
	loop   *controller.Loop
}

// runOnce runs a stage once per boot. As in Kairos, a failure is reported and does not stop the node.
func (s *stageRunner) runOnce(ctx context.Context, name string) {
	marker := filepath.Join(s.dir, "stages", strings.ReplaceAll(name, "/", "-"))
	if _, err := os.Stat(marker); !errors.Is(err, fs.ErrNotExist) {
		return
	}
	limited, cancel := context.WithTimeout(ctx, stageTimeout)
	defer cancel()
	err := steps.Runner{Log: s.Log}.RunStage(limited, name, s.config.Stages())
	if ctx.Err() != nil {
		return // cut off, and run again at the next start
	}
	if err = errors.Join(err, markStageDone(marker)); err != nil {
		s.Log.Warn("stage failed", "stage", name, "error", err)
		s.Event("stage", name+" failed", err.Error())
		s.loop.Raise(condition.CloudConfigStageFailed.New("stage", name, "error", sanitize.Line(err.Error())))
	}
}

// beforeRestart returns what fails in its stage, and so keeps this machine from restarting.
func (s *stageRunner) beforeRestart(ctx context.Context) error {
	return s.runWithTimeout(ctx, stageRestart, restartStageTimeout)
}

// Check runs the user's custom health check.
func (s *stageRunner) Check(ctx context.Context) error {
	return s.runWithTimeout(ctx, stageCheck, checkStageTimeout)
}

// runWithTimeout runs a stage each time, and returns what fails in it.
func (s *stageRunner) runWithTimeout(ctx context.Context, name string, timeout time.Duration) error {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := steps.Runner{Log: s.Log}.RunStage(limited, name, s.config.Stages())
	switch {
	case errors.Is(limited.Err(), context.DeadlineExceeded):
		return fmt.Errorf("stage %s takes longer than %s", name, timeout)
	case err != nil:
		return errors.New(sanitize.Line(err.Error()))
	}
	return nil
}

// markStageDone notes, until the machine is switched off, that a stage has run.
func markStageDone(marker string) error {
	if err := os.MkdirAll(filepath.Dir(marker), 0o700); err != nil {
		return fmt.Errorf("note that a stage has run: %w", err)
	}
	if err := durable.WriteFile(marker, nil, 0o600); err != nil {
		return fmt.Errorf("note that a stage has run: %w", err)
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
