package staging

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

// Client is the agent's access to staging. Each call runs a worker process, and returns after it has exited. If the
// context is cancelled, the worker first undoes its incomplete work. [Condition] describes the errors.
type Client struct {
	Log *slog.Logger
}

// Stage writes an image to the staged slot. rate limits the pull in bytes per second; zero is no limit. catchUp is as
// in [upgrade.Options].
func (c Client) Stage(
	ctx context.Context, source string, rate int64, catchUp bool, progress func(image.Progress),
) (result upgrade.Result, err error) {
	err = c.call(ctx, request{Operation: opStage, Source: source, Rate: rate, CatchUp: catchUp}, &result, progress)
	return result, err
}

// StageApplication verifies an application's bundle, and writes the application to the bundle store. If the bundle is
// in no registry, seed also stores the images of other platforms.
func (c Client) StageApplication(
	ctx context.Context, a rollout.Application, seed bool, rate int64, progress func(image.Progress),
) error {
	req := request{Operation: opStageApplication, Source: a.Source, Bundle: a.Bundle, Seed: seed, Rate: rate}
	return c.call(ctx, req, &struct{}{}, progress)
}

// StageTarget runs [Stager.StageTarget].
func (c Client) StageTarget(ctx context.Context, source string, rate int64) (target rollout.Image, err error) {
	err = c.call(ctx, request{Operation: opStageTarget, Source: source, Rate: rate}, &target, nil)
	return target, err
}

// ResolveTag returns the image that a tag currently points to, with the claims that were signed with the configured
// cosign-key.
func (c Client) ResolveTag(ctx context.Context, tag string) (published rollout.PublishedTag, err error) {
	err = c.call(ctx, request{Operation: opResolveTag, Source: tag}, &published, nil)
	return published, err
}

// Resolve describes the image or bundle that a reference names, without its K3s version. It downloads only the manifests,
// and verifies no signature.
func (c Client) Resolve(ctx context.Context, reference string) (found rollout.Image, err error) {
	err = c.call(ctx, request{Operation: opResolve, Source: reference}, &found, nil)
	return found, err
}

// ImportUSB copies the newest image on a USB drive into the cache. It returns the zero Image if there is none, or if
// the machine runs it.
func (c Client) ImportUSB(ctx context.Context) (found rollout.Image, err error) {
	err = c.call(ctx, request{Operation: opImportUSB}, &found, nil)
	return found, err
}

// USBFingerprint changes whenever a USB drive is plugged in or removed, and is empty without one. It needs no worker.
func (Client) USBFingerprint() string { return upgrade.USBFingerprint() }

// call runs a worker and decodes its result. progress may be nil.
func (c Client) call(ctx context.Context, req request, result any, progress func(image.Progress)) error {
	input, err := json.Marshal(req)
	if err != nil {
		return err
	}
	var last message
	err = process.RunWorker(ctx, WorkerCommand, input, func(line []byte) (err error) {
		if last.isFinal() {
			return fmt.Errorf("%w: output after the result", ErrProtocol)
		}
		if last, err = decodeMessage(line); err != nil {
			return err
		}
		if last.Progress != nil && progress != nil {
			progress(*last.Progress)
		}
		if last.Warning != "" {
			c.Log.Warn("staging worker", "operation", req.Operation, "warning", last.Warning)
		}
		return nil
	})
	switch {
	case err != nil:
		return err
	case last.Error != nil:
		return last.Error
	case last.Result == nil:
		return fmt.Errorf("%w: no result", ErrProtocol)
	}
	if err := json.Unmarshal(last.Result, result); err != nil {
		return fmt.Errorf("%w: %w", ErrProtocol, err)
	}
	return nil
}
