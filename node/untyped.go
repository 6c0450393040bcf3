package node

import (
	"context"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

// untyped adapts a controller that does not implement controller.Controller yet.
func untyped(info controller.Info, run func(context.Context, *site.Snapshot) ([]string, error)) controller.Controller {
	return controller.Func(info, func(ctx context.Context, s *site.Snapshot) (condition.List, error) {
		texts, err := run(ctx, s)
		return condition.FromText(texts...), err
	})
}

func noSnapshot(run func(context.Context) ([]string, error)) func(context.Context, *site.Snapshot) ([]string, error) {
	return func(ctx context.Context, _ *site.Snapshot) ([]string, error) { return run(ctx) }
}

func (a *Agent) raiseText(text string) { a.loop.Raise(condition.FromText(text)[0]) }

func untypedCondition(text string) condition.Condition {
	if text == "" {
		return condition.Condition{}
	}
	return condition.FromText(text)[0]
}
