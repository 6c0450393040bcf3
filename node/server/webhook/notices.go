// Package webhook tells somebody outside of the site what happens in it.
//
// A webhook gets events, each as a Standard Webhook (standardwebhooks.com, version 1.0.0). What it does not take waits
// on this node's disk and is sent again, so a receiver may see one notice twice, with one webhook-id. A heartbeat says
// that the site can decide and reaches the Internet: of a site that cannot, the silence tells.
//
// An event is told by the node that has it in its `muster events`. What every node notes for itself, though it is the
// site's matter, the coordinator tells. URLs are secrets here: no error and no log names one.
package webhook

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/http"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/internal/durable"
)

const (
	// maxWaiting is how many notices wait, see [Newest]. Each takes some 300 bytes.
	maxWaiting = 100
	// maxRefusals is how often a receiver may refuse a notice that it would get: at maxPause, for four days.
	maxRefusals = 100
	// firstPause is before the second try. It doubles up to maxPause.
	firstPause, maxPause = 5 * time.Second, time.Hour
)

// ofSite are the kinds of events that every node notes, and one tells.
var ofSite = []string{"conflict", "token"}

// Config is what Notices needs to know.
type Config struct {
	To config.Notify
	// Path is the file of what waits.
	Path string
	// Who returns the name of the site, and that of this machine.
	Who func() (site, node string)
	// Coordinates tells whether this node coordinates its site now.
	Coordinates func() bool
	Client      *http.Client // nil: as all downloads of the agent
	Log         *slog.Logger
}

// Notices tells what happens to whom the configuration names.
type Notices struct {
	Config

	waiting []notice
	problem atomic.Value // why the webhook takes nothing, a string
	woken   chan struct{}

	mu    sync.Mutex
	fresh []api.Event // since the last look
}

// notice is an event on its way.
type notice struct {
	ID      string          `json:"id"`
	Kind    string          `json:"kind"`
	Body    json.RawMessage `json:"body"`
	Refused int             `json:"refused,omitempty"`
}

// body is what the receiver gets.
type body struct {
	Type      string    `json:"type"`
	Timestamp time.Time `json:"timestamp"`
	Data      data      `json:"data"`
}

type data struct {
	Site   string `json:"site"`
	Node   string `json:"node"`
	What   string `json:"what"`
	Reason string `json:"reason,omitempty"`
}

// New tells nobody before [Notices.Run].
func New(cfg Config) *Notices {
	if cfg.Client == nil {
		cfg.Client = newClient()
	}
	return &Notices{Config: cfg, woken: make(chan struct{}, 1)}
}

// Tell takes an event that the receiver wants to hear of. It waits for nothing.
func (n *Notices) Tell(e api.Event) {
	if n.To.Webhook == "" || !slices.Contains(n.To.Events, e.Kind) {
		return
	}
	n.mu.Lock()
	n.fresh = Newest(append(n.fresh, e), maxWaiting, func(e api.Event) string { return e.Kind })
	n.mu.Unlock()
	select {
	case n.woken <- struct{}{}:
	default: // it is already
	}
}

// Problem says that the webhook takes nothing, and why; "" while it does.
func (n *Notices) Problem() string {
	text, _ := n.problem.Load().(string)
	return text
}

// Run tells until ctx ends. Without a URL it returns at once.
func (n *Notices) Run(ctx context.Context) {
	var beats sync.WaitGroup
	defer beats.Wait()
	if n.To.Heartbeat != "" {
		beats.Go(func() { n.beat(ctx) })
	}
	if n.To.Webhook != "" {
		n.tell(ctx)
	}
}

func (n *Notices) tell(ctx context.Context) {
	n.recall()
	defer n.keep()
	retry := time.NewTimer(0)
	defer retry.Stop()
	for pause := firstPause; ; {
		select {
		case <-ctx.Done():
			return
		case <-n.woken:
			n.keep()
			if n.Problem() != "" {
				continue // the timer says when it is tried again
			}
		case <-retry.C:
		}
		if n.deliver(ctx) {
			pause = firstPause
			continue
		}
		retry.Reset(pause)
		pause = min(2*pause, maxPause)
	}
}

// deliver sends what waits, in its order, until something is not taken.
func (n *Notices) deliver(ctx context.Context) bool {
	for len(n.waiting) > 0 {
		next := n.waiting[0]
		err := n.post(ctx, next)
		if ctx.Err() != nil {
			return false
		}
		if err == nil {
			n.waiting = n.waiting[1:]
			n.save()
			continue
		}
		if errors.Is(err, errRefused) { // it may be this one alone
			n.waiting = n.waiting[1:]
			if next.Refused++; next.Refused < maxRefusals {
				n.waiting = append(n.waiting, next)
			}
			n.save()
		}
		if n.Problem() == "" {
			n.Log.Warn("the webhook takes no notices", "error", err)
		}
		n.problem.Store(fmt.Sprintf("the webhook (notify.webhook) takes no notices: %s", err))
		return false
	}
	n.problem.Store("")
	return true
}

// keep puts what came since the last look on disk.
func (n *Notices) keep() {
	n.mu.Lock()
	fresh := n.fresh
	n.fresh = nil
	n.mu.Unlock()
	for _, e := range fresh {
		if slices.Contains(ofSite, e.Kind) && !n.Coordinates() {
			continue
		}
		site, node := n.Who()
		text, err := json.Marshal(body{e.Kind, e.Time, data{site, node, e.What, e.Reason}})
		if err != nil {
			continue // text and a time always encode
		}
		n.waiting = append(n.waiting, notice{ID: "msg_" + rand.Text(), Kind: e.Kind, Body: text})
	}
	if len(fresh) > 0 {
		n.waiting = Newest(n.waiting, maxWaiting, func(x notice) string { return x.Kind })
		n.save()
	}
}

// save is best effort: on a full disk what waits is lost with the agent.
func (n *Notices) save() {
	if err := durable.WriteJSON(n.Path, n.waiting); err != nil {
		n.Log.Debug("notices are not kept", "error", err)
	}
}

func (n *Notices) recall() {
	text, err := os.ReadFile(n.Path)
	if err == nil {
		err = json.Unmarshal(text, &n.waiting)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		n.Log.Warn("notices of before are lost", "error", err)
	}
}
