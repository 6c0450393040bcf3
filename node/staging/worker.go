package staging

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

// WorkerCommand is the internal command of a worker process. The binary must then call [Stager.ServeWorker].
const WorkerCommand = "staging-worker"

// progressInterval is the least time between two progress messages of one step.
const progressInterval = time.Second

// ServeWorker is the entry point of the worker process. It handles one request of a [Client]. A failed operation is
// sent to the client; the returned error means that the two could not communicate.
func (s Stager) ServeWorker(ctx context.Context) error {
	ctx, line, err := process.EnterWorker(ctx)
	if err != nil {
		return err
	}
	out := &messageWriter{encoder: json.NewEncoder(os.Stdout)}
	result, err := s.handle(ctx, line, out)
	if err != nil {
		return out.send(message{Error: newWorkerError(err)})
	}
	encoded, err := json.Marshal(result)
	if err != nil {
		return err
	}
	return out.send(message{Result: encoded})
}

func (s Stager) handle(ctx context.Context, line []byte, r Reporter) (any, error) {
	req, err := decodeRequest(line)
	if err != nil {
		return nil, err
	}
	o := image.Options{Registries: image.RegistriesFile, Rate: image.Rate(req.Rate)}
	switch req.Operation {
	case opStage:
		return s.stage(ctx, req, o, r)
	case opStageTarget:
		return s.StageTarget(ctx, req.Source, o, r)
	case opResolveTag:
		return s.resolveTag(ctx, req.Source, o)
	case opResolve:
		return s.resolve(ctx, req.Source, o)
	case opImportUSB:
		return s.importUSB(ctx, o, r)
	case opStageApplication:
		return struct{}{}, s.stageApplication(ctx, req, o, r)
	}
	return nil, fmt.Errorf("%w: unknown operation %q", ErrInvalid, req.Operation)
}

// stage writes the image that req names to the staged slot.
func (s Stager) stage(ctx context.Context, req request, o image.Options, r Reporter) (upgrade.Result, error) {
	if _, err := s.Machine.Booted(); err != nil {
		return upgrade.Result{}, err
	}
	if err := s.applyPolicy(ctx, &o); err != nil {
		return upgrade.Result{}, err
	}
	return s.Install(ctx, upgrade.Options{Source: req.Source, Stage: true, CatchUp: req.CatchUp}, o, r)
}

// messageWriter is the worker's [Reporter]. It ignores write errors: without a client, the worker is cancelled.
type messageWriter struct {
	mu       sync.Mutex
	encoder  *json.Encoder
	step     string
	lastSent time.Time
}

func (w *messageWriter) send(m message) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.encoder.Encode(m)
}

func (w *messageWriter) Warn(text string) { _ = w.send(message{Warning: text}) }

func (w *messageWriter) ShowProgress(p image.Progress) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if p.Step != w.step || time.Since(w.lastSent) >= progressInterval {
		w.step, w.lastSent = p.Step, time.Now()
		_ = w.encoder.Encode(message{Progress: &p})
	}
}
