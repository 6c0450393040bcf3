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
	"io/fs"
	"log/slog"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/internal/durable"
)

const (
	// maxQueued is how many notices wait, see [TrimByKind]. Each takes some 300 bytes.
	maxQueued = 100
	// maxRejections is how often a receiver may refuse a notice that it would get: at maxBackoff, for four days.
	maxRejections = 100
	// minBackoff is before the second try. It doubles up to maxBackoff.
	minBackoff, maxBackoff = 5 * time.Second, time.Hour
)

// siteWideKinds are the kinds of events that every node notes, and one tells.
var siteWideKinds = []string{"conflict", "token"}

// Node is the node that sends the notifications.
type Node interface {
	// Names returns the ID of the site and the name of the node.
	Names() (site, node string)
	IsCoordinator() bool
}

// Config is what Notifier needs to know.
type Config struct {
	Notify config.Notify
	// Path is the file of what waits.
	Path   string
	Node   Node
	Client *http.Client // nil: as all downloads of the agent
	Log    *slog.Logger
}

// Notifier tells what happens to whom the configuration names.
type Notifier struct {
	Config

	queue []notification
	wake  chan struct{}

	mu       sync.Mutex
	incoming []api.Event // not yet in the queue
	failure  condition.Condition
}

// notification is an event on its way.
type notification struct {
	ID         string          `json:"id"`
	Kind       string          `json:"kind"`
	Body       json.RawMessage `json:"body"`
	Rejections int             `json:"rejections,omitempty"`
}

// payload is what the receiver gets.
type payload struct {
	Type      string      `json:"type"`
	Timestamp time.Time   `json:"timestamp"`
	Data      payloadData `json:"data"`
}

type payloadData struct {
	Site    string `json:"site"`
	Node    string `json:"node"`
	Message string `json:"message"`
	Reason  string `json:"reason,omitempty"`
}

// New tells nobody before [Notifier.Run].
func New(cfg Config) *Notifier {
	if cfg.Client == nil {
		cfg.Client = newClient()
	}
	return &Notifier{Config: cfg, wake: make(chan struct{}, 1)}
}

// Enqueue takes an event that the receiver wants to hear of. It waits for nothing.
func (n *Notifier) Enqueue(e api.Event) {
	if n.Notify.Webhook == "" || !slices.Contains(n.Notify.Events, e.Kind) {
		return
	}
	n.mu.Lock()
	n.incoming = TrimByKind(append(n.incoming, e), maxQueued, func(e api.Event) string { return e.Kind })
	n.mu.Unlock()
	select {
	case n.wake <- struct{}{}:
	default: // it is already
	}
}

// Failure returns a condition while deliveries to the webhook fail.
func (n *Notifier) Failure() condition.Condition {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.failure
}

func (n *Notifier) setFailure(failure condition.Condition) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.failure = failure
}

// Run tells until ctx ends. Without a URL it returns at once.
func (n *Notifier) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	if n.Notify.Heartbeat != "" {
		wg.Go(func() { n.runHeartbeat(ctx) })
	}
	if n.Notify.Webhook != "" {
		n.runWebhook(ctx)
	}
}

func (n *Notifier) runWebhook(ctx context.Context) {
	n.load()
	defer n.persistIncoming()
	retry := time.NewTimer(0)
	defer retry.Stop()
	for delay := minBackoff; ; {
		select {
		case <-ctx.Done():
			return
		case <-n.wake:
			n.persistIncoming()
			if !n.Failure().IsZero() {
				continue // the timer says when it is tried again
			}
		case <-retry.C:
		}
		if n.deliver(ctx) {
			delay = minBackoff
			continue
		}
		retry.Reset(delay)
		delay = min(2*delay, maxBackoff)
	}
}

// deliver sends what waits, in its order, until something is not taken.
func (n *Notifier) deliver(ctx context.Context) bool {
	for len(n.queue) > 0 {
		next := n.queue[0]
		err := n.post(ctx, next)
		if ctx.Err() != nil {
			return false
		}
		if err == nil {
			n.queue = n.queue[1:]
			n.save()
			continue
		}
		if errors.Is(err, errRejected) { // it may be this one alone
			n.queue = n.queue[1:]
			if next.Rejections++; next.Rejections < maxRejections {
				n.queue = append(n.queue, next)
			}
			n.save()
		}
		if n.Failure().IsZero() {
			n.Log.Warn("the webhook takes no notices", "error", err)
		}
		n.setFailure(condition.WebhookFailing.New("error", err))
		return false
	}
	n.setFailure(condition.Condition{})
	return true
}

// persistIncoming puts what came since the last look on disk.
func (n *Notifier) persistIncoming() {
	n.mu.Lock()
	incoming := n.incoming
	n.incoming = nil
	n.mu.Unlock()
	for _, e := range incoming {
		if slices.Contains(siteWideKinds, e.Kind) && !n.Node.IsCoordinator() {
			continue
		}
		site, node := n.Node.Names()
		text, err := json.Marshal(payload{e.Kind, e.Time, payloadData{site, node, e.Message, e.Reason}})
		if err != nil {
			continue // text and a time always encode
		}
		n.queue = append(n.queue, notification{ID: "msg_" + rand.Text(), Kind: e.Kind, Body: text})
	}
	if len(incoming) > 0 {
		n.queue = TrimByKind(n.queue, maxQueued, func(item notification) string { return item.Kind })
		n.save()
	}
}

// save is best effort: on a full disk what waits is lost with the agent.
func (n *Notifier) save() {
	if err := durable.WriteJSON(n.Path, n.queue); err != nil {
		n.Log.Debug("notices are not kept", "error", err)
	}
}

func (n *Notifier) load() {
	text, err := os.ReadFile(n.Path)
	if err == nil {
		err = json.Unmarshal(text, &n.queue)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		n.Log.Warn("notices of before are lost", "error", err)
	}
}
