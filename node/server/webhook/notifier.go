// Package webhook sends a site's events and heartbeats to external receivers.
//
// Each event is sent as a Standard Webhook (standardwebhooks.com, version 1.0.0). Undelivered notifications are queued
// on disk and retried, so a receiver may get one twice, with the same webhook-id. A heartbeat shows that the site has
// quorum and reaches the Internet; missing heartbeats signal an outage.
//
// Each node sends the events in its own `muster logs events`. Site-wide events, which every node records, are sent only by
// the coordinator. The URLs are secrets, and never appear in errors or logs.
package webhook

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/backoff"
	"github.com/muster-edge/muster/internal/durable"
)

const (
	// maxQueued limits the queue; see [TrimByKind]. A notification takes about 300 bytes, and as much again for each
	// of its conditions.
	maxQueued = 100
	// maxRejections is how often the receiver may reject a notification before it is dropped. At one attempt per
	// hour, that takes four days.
	maxRejections = 100
)

var deliveryBackoff = backoff.Policy{Min: 5 * time.Second, Max: time.Hour}

// siteWideKinds are the event kinds that every node records and only the coordinator sends.
var siteWideKinds = []string{"conflict", "token"}

// Node is the node that sends the notifications.
type Node interface {
	// Names returns the name of the site, or its ID if it has none, and the name of the node.
	Names() (site, node string)
	IsCoordinator() bool
}

// Config configures a Notifier.
type Config struct {
	Notify config.Notify
	// Path is the file that stores the queue.
	Path   string
	Node   Node
	Client *http.Client // nil selects the default client
	Log    *slog.Logger
}

// Notifier sends events and heartbeats to the configured URLs.
type Notifier struct {
	Config

	queue []notification
	wake  chan struct{}

	mu       sync.Mutex
	incoming []api.Event // not yet in the queue
	failure  condition.Condition
}

// notification is a queued event.
type notification struct {
	ID         string          `json:"id"`
	Kind       string          `json:"kind"`
	Body       json.RawMessage `json:"body"`
	Rejections int             `json:"rejections,omitempty"`
}

// payload is the body of a webhook request.
type payload struct {
	Type      string      `json:"type"`
	Timestamp time.Time   `json:"timestamp"`
	Data      payloadData `json:"data"`
}

type payloadData struct {
	Site    string `json:"site"`
	Node    string `json:"node"`
	Message string `json:"message"`
	Reason  string `json:"reason"` // present even if empty: a receiver's Go template would print "<no value>"

	Conditions condition.Reports `json:"conditions,omitempty"`
}

// New returns a Notifier. It sends nothing until [Notifier.Run].
func New(cfg Config) *Notifier {
	if cfg.Client == nil {
		cfg.Client = newClient()
	}
	return &Notifier{Config: cfg, wake: make(chan struct{}, 1)}
}

// Enqueue queues an event if the receiver subscribes to its kind. It does not block.
func (n *Notifier) Enqueue(e api.Event) {
	if n.Notify.Webhook == "" || !slices.Contains(n.Notify.Events, e.Kind) {
		return
	}
	n.mu.Lock()
	n.incoming = TrimByKind(append(n.incoming, e), maxQueued, func(e api.Event) string { return e.Kind })
	n.mu.Unlock()
	select {
	case n.wake <- struct{}{}:
	default: // a wake-up is already pending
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

// Run sends notifications until ctx is done. It returns immediately if no URL is configured.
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
	for failures := 0; ; {
		select {
		case <-ctx.Done():
			return
		case <-n.wake:
			n.persistIncoming()
			if !n.Failure().IsZero() {
				continue // wait for the retry timer
			}
		case <-retry.C:
		}
		if n.deliver(ctx) {
			failures = 0
			continue
		}
		failures++
		retry.Reset(deliveryBackoff.Delay(failures))
	}
}

// deliver sends the queue in order until a delivery fails, and reports whether the queue is empty.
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
		if errors.Is(err, errRejected) { // move it to the back: the receiver may accept the others
			n.queue = n.queue[1:]
			if next.Rejections++; next.Rejections < maxRejections {
				n.queue = append(n.queue, next)
			}
			n.save()
		}
		if n.Failure().IsZero() {
			n.Log.Warn("webhook delivery failed", "error", err)
		}
		n.setFailure(condition.TypeNotificationsFailing.Warning(
			"Notifications cannot be delivered to the webhook (notify.webhook): {error}.", "error", err))
		return false
	}
	n.setFailure(condition.Condition{})
	return true
}

// persistIncoming moves new events to the queue and saves it.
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
		text, err := json.Marshal(payload{e.Kind, e.Time, payloadData{site, node, e.Message, e.Reason, e.Conditions}})
		if err != nil {
			continue // strings and a time always encode
		}
		n.queue = append(n.queue, notification{ID: "msg_" + rand.Text(), Kind: e.Kind, Body: text})
	}
	if len(incoming) > 0 {
		n.queue = TrimByKind(n.queue, maxQueued, func(item notification) string { return item.Kind })
		n.save()
	}
}

// save is best effort. If the disk is full, the queue is lost when the agent exits.
func (n *Notifier) save() {
	if err := durable.WriteJSON(n.Path, n.queue); err != nil {
		n.Log.Debug("failed to save webhook queue", "error", err)
	}
}

func (n *Notifier) load() {
	err := durable.ReadJSON(n.Path, &n.queue)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		n.Log.Warn("failed to load webhook queue", "error", err)
	}
}
