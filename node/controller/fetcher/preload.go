package fetcher

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/upgrade"
)

// Preloader imports the add-on images of the staged OS image into the running K3s. The first upgraded master moves
// CoreDNS and the other add-ons to those images on every node, so a node reports an OS image as staged only after this
// step.
//
// It never blocks a rollout, which may be what fixes the node: it is postponed while the Node is not Ready, and a
// failure is only reported. The result is kept in memory, so the step is repeated after a crash or a reboot.
type Preloader struct {
	controller.Env

	Inventory *assessment.Inventory
	Slots     assessment.Slots
	K3s       interface{ State() k3s.State }
	// Root prefixes the paths of K3s's files. It is empty except in tests.
	Root string

	isRunning atomic.Bool

	mu   sync.Mutex
	done string // digest
}

// IsPending reports whether the staged OS image with that digest still has to be preloaded.
func (p *Preloader) IsPending(staged string) bool {
	p.mu.Lock()
	done := p.done
	p.mu.Unlock()
	isNew := staged != "" && staged != done
	return isNew && !p.Inventory.IsRunning(staged) && p.K3s.State().NodeReady
}

func (p *Preloader) run(ctx context.Context, staged string) {
	p.isRunning.Store(true)
	defer p.isRunning.Store(false)
	err := k3s.PreloadImages(ctx, p.Root, func(read func(string) error) error {
		return p.Slots.WithImage(strings.TrimPrefix(staged, "sha256:"), read)
	})
	if ctx.Err() != nil || errors.Is(err, upgrade.ErrBusy) {
		return // the next run retries
	}
	if err != nil {
		p.Event("rollout", "K3s did not import the container images of the staged OS image. Without a registry, "+
			"upgraded add-ons such as CoreDNS cannot run on this node until it reboots into that image", err.Error())
	}
	p.mu.Lock()
	p.done = staged
	p.mu.Unlock()
	p.Changed()
}
