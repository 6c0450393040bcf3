package webhook

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/fetch"
	"github.com/muster-edge/muster/internal/fetch/fetchtest"
)

const (
	secretURL = "http://hooks.example/S3cret?token=S3cret"
	secretKey = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
)

// receiver is an HTTP server on an in-memory network, so that tests can use synctest's clock.
type receiver struct {
	conns  chan net.Conn
	server *http.Server
	done   sync.WaitGroup

	mu   sync.Mutex
	down bool
	code int // 0 makes it hang
	got  []*http.Request
	body []string
	// before is called before each response.
	before func()
}

func newReceiver(t *testing.T) *receiver {
	r := &receiver{conns: make(chan net.Conn), code: http.StatusNoContent}
	r.server = &http.Server{Handler: r}
	r.done.Go(func() { _ = r.server.Serve(r) })
	t.Cleanup(func() {
		_ = r.server.Close()
		r.done.Wait()
	})
	return r
}

func (r *receiver) Accept() (net.Conn, error) {
	if c, open := <-r.conns; open {
		return c, nil
	}
	return nil, net.ErrClosed
}
func (r *receiver) Close() error   { close(r.conns); return nil }
func (r *receiver) Addr() net.Addr { return &net.UnixAddr{} }

func (r *receiver) dial(context.Context, string, string) (net.Conn, error) {
	r.mu.Lock()
	down := r.down
	r.mu.Unlock()
	if down {
		return nil, &net.DNSError{Err: "no such host", Name: "hooks.example"}
	}
	here, there := net.Pipe()
	r.conns <- there
	return here, nil
}

func (r *receiver) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	text, _ := io.ReadAll(request.Body)
	r.mu.Lock()
	r.got, r.body = append(r.got, request), append(r.body, string(text))
	code, before := r.code, r.before
	r.mu.Unlock()
	if before != nil {
		before()
	}
	if code == 0 {
		<-request.Context().Done()
		return
	}
	w.WriteHeader(code)
}

// update changes the receiver's behaviour under its lock.
func (r *receiver) update(change func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change()
}

// takeRequests returns the requests since the last call.
func (r *receiver) takeRequests() ([]*http.Request, []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	got, body := r.got, r.body
	r.got, r.body = nil, nil
	return got, body
}

type fixture struct {
	*Notifier
	*receiver
	log     strings.Builder
	leader  atomic.Bool
	started func() (stop func())
}

func newFixture(t *testing.T) *fixture {
	item := &fixture{receiver: newReceiver(t)}
	item.leader.Store(true)
	client := newClient()
	client.Transport.(*http.Transport).DialContext = item.dial
	client.Transport.(*http.Transport).Proxy = nil
	item.Notifier = New(Config{
		Notify: config.Notify{Webhook: secretURL, Secret: secretKey, Events: []string{"site", "conflict"}},
		Path:   filepath.Join(t.TempDir(), "notifications.json"),
		Node:   fakeNode{&item.leader}, Client: client, Log: slog.New(slog.NewTextHandler(&item.log, nil)),
	})
	item.started = func() func() {
		ctx, cancel := context.WithCancel(context.Background())
		var done sync.WaitGroup
		done.Go(func() { item.Run(ctx) })
		return func() { cancel(); done.Wait() }
	}
	return item
}

func (item *fixture) enqueue(what string) {
	item.Notifier.Enqueue(api.Event{Time: time.Now(), Kind: "site", Message: what})
	synctest.Wait()
}

func TestNotifier_SendsStandardWebhook(t *testing.T) {
	// The test vector of the Standard Webhooks libraries.
	key := config.Notify{Secret: secretKey}.SigningKey()
	require.Equal(t, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=",
		sign(key, "msg_p5jXN8AQM9LWM0D4loKWxJek", 1614265330, []byte(`{"test": 2432232314}`)))

	synctest.Test(t, func(t *testing.T) {
		item := newFixture(t)
		defer item.started()()
		item.Enqueue(api.Event{Time: time.Now(), Kind: "phase", Message: "nobody asked for this"})
		item.enqueue("kiosk-2 has been unreachable for 5m")
		got, body := item.takeRequests()
		require.Len(t, got, 1)
		require.Equal(t, http.MethodPost, got[0].Method)
		require.JSONEq(t, `{"type":"site","timestamp":"2000-01-01T00:00:00Z",
			"data":{"site":"5a17e","node":"kiosk-1","message":"kiosk-2 has been unreachable for 5m","reason":""}}`, body[0])
		at, err := strconv.ParseInt(got[0].Header.Get("webhook-timestamp"), 10, 64)
		require.NoError(t, err)
		require.Equal(t, time.Now().Unix(), at)
		require.Equal(t, sign(key, got[0].Header.Get("webhook-id"), at, []byte(body[0])),
			got[0].Header.Get("webhook-signature"))
		require.Zero(t, item.Failure())
	})
}

func TestNotifier_SendsTypeAndReasonOfConditions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		item := newFixture(t)
		defer item.started()()
		item.Enqueue(api.Event{Kind: "site", Conditions: condition.Undervoltage.New().List().Explain(nil)})
		synctest.Wait()
		_, body := item.takeRequests()
		require.Len(t, body, 1)
		require.Contains(t, body[0], `"conditions":[{"type":"HardwareFault","reason":"Undervoltage","severity":"warning"`)
	})
}

func TestNotifier_SendsSiteWideEventsOnlyOnCoordinator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		item := newFixture(t)
		defer item.started()()
		for _, leads := range []bool{false, true} {
			item.leader.Store(leads)
			item.Enqueue(api.Event{Kind: "conflict", Message: "SiteConflict"})
			synctest.Wait()
			got, _ := item.takeRequests()
			require.Equal(t, leads, len(got) == 1)
		}
	})
}

func TestNotifier_RetriesWithBackoff(t *testing.T) {
	for name, fails := range map[string]func(*receiver){
		"server down":    func(r *receiver) { r.down = true },
		"it answers 500": func(r *receiver) { r.code = http.StatusInternalServerError },
		"server hangs":   func(r *receiver) { r.code = 0 },
		"it answers 401": func(r *receiver) { r.code = http.StatusUnauthorized },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				item := newFixture(t)
				defer item.started()()
				item.update(func() { fails(item.receiver) })
				item.enqueue("one")
				time.Sleep(24 * time.Hour)
				item.enqueue("two")
				got, _ := item.takeRequests()
				require.LessOrEqual(t, len(got), 40, "retries back off to one per hour")
				conditiontest.Match(t, condition.TypeNotificationsFailing.Warning("webhook"), item.Failure())
				require.Equal(t, 1, strings.Count(item.log.String(), "\n"), "logged only once")
				require.NotContains(t, item.Failure().String()+item.log.String(), "S3cret")
				require.NotContains(t, item.Failure().String()+item.log.String(), "hooks.example")

				item.update(func() { item.down, item.code = false, http.StatusOK })
				time.Sleep(deliveryBackoff.Max + requestTimeout) // a request may be hanging
				synctest.Wait()
				_, body := item.takeRequests()
				require.Len(t, body, 2)
				require.Contains(t, strings.Join(body, ""), `"one"`)
				require.Contains(t, strings.Join(body, ""), `"two"`)
				require.Zero(t, item.Failure())
			})
		})
	}
}

func TestNotifier_KeepsQueueAcrossRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		item := newFixture(t)
		stop := item.started()
		item.update(func() { item.code = 0 })
		item.enqueue("one")
		item.enqueue("two") // while the first is in flight
		stop()
		item.takeRequests()
		item.update(func() { item.code = http.StatusOK })
		defer item.started()()
		synctest.Wait()
		_, body := item.takeRequests()
		require.Len(t, body, 2)
	})
}

// The power fails after the receiver got the notification and before this node recorded that.
func TestNotifier_RedeliversWithSameID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		item := newFixture(t)
		stop := item.started()
		var disk []byte
		item.update(func() {
			item.before = func() { disk, _ = os.ReadFile(item.Path) }
		})
		item.enqueue("one")
		stop()
		require.NoError(t, os.WriteFile(item.Path, disk, 0o600))
		defer item.started()()
		synctest.Wait()
		got, body := item.takeRequests()
		require.Len(t, got, 2)
		require.Equal(t, got[0].Header.Get("webhook-id"), got[1].Header.Get("webhook-id"))
		require.Equal(t, body[0], body[1])
	})
}

func TestNotifier_BoundsQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		item := newFixture(t)
		item.down = true
		stop := item.started()
		for i := range 3 * maxQueued {
			item.enqueue(fmt.Sprint("event ", i))
		}
		stop()
		info, err := os.Stat(item.Path)
		require.NoError(t, err)
		require.Less(t, info.Size(), int64(64<<10))
		require.EqualValues(t, 0o600, info.Mode().Perm())
		item.down = false
		defer item.started()()
		synctest.Wait()
		_, body := item.takeRequests()
		require.Len(t, body, maxQueued)
		require.Contains(t, body[maxQueued-1], fmt.Sprint("event ", 3*maxQueued-1), "the newest are kept")
	})
}

func TestTrimByKind_DropsOnlyMostFrequentKind(t *testing.T) {
	kinds := strings.Fields("operator " + strings.Repeat("site ", 9) + "token site request request")
	same := func(kind string) string { return kind }
	require.Equal(t, strings.Fields("operator site site token site request request"), TrimByKind(kinds, 7, same))
	require.Equal(t, kinds, TrimByKind(kinds, 20, same))
}

func TestNotifier_DiscardsCorruptQueueFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		item := newFixture(t)
		require.NoError(t, os.WriteFile(item.Path, []byte(`[{"id":`), 0o600))
		defer item.started()()
		item.enqueue("one")
		got, _ := item.takeRequests()
		require.Len(t, got, 1)
	})
}

func TestHeartbeat_StopsWithoutLeadershipOrInternet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		item := newFixture(t)
		item.Notify = config.Notify{Heartbeat: secretURL}
		defer item.started()()
		during := func(d time.Duration) int {
			time.Sleep(d)
			synctest.Wait()
			got, _ := item.takeRequests()
			for _, r := range got {
				require.Equal(t, http.MethodGet, r.Method)
			}
			return len(got)
		}
		require.Equal(t, 12, during(time.Hour-time.Second))
		item.leader.Store(false) // another node is the coordinator, or none is
		during(heartbeatInterval)
		require.Zero(t, during(time.Hour))
		item.leader.Store(true)
		require.Equal(t, 1, during(heartbeatRetryInterval))
		item.update(func() { item.down = true })
		during(time.Hour)
		require.Equal(t, 1, strings.Count(item.log.String(), "\n"), "logged only once")
		require.NotContains(t, item.log.String(), "S3cret")
		item.update(func() { item.down = false })
		require.Equal(t, 1, during(heartbeatRetryInterval))
	})
}

func TestNotifier_UsesProxyVerifiesTLSAndIgnoresRedirects(t *testing.T) {
	elsewhere := 0
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/elsewhere" {
			elsewhere++
		}
		http.Redirect(w, r, "/elsewhere", http.StatusFound)
	}))
	defer server.Close()
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	n := New(Config{})
	require.NotNil(t, n.Client.Transport.(*http.Transport).Proxy)
	err := n.send(t.Context(), http.MethodGet, server.URL+"/S3cret", nil, nil)
	require.EqualError(t, err, "the TLS certificate is signed by an unknown CA; add the CA to ca_certs.trusted")

	n.Client.Transport = server.Client().Transport
	err = n.send(t.Context(), http.MethodGet, server.URL+"/S3cret", nil, nil)
	require.EqualError(t, err, "the server responded with 302 Found")
	require.Zero(t, elsewhere)
}

func TestNotifier_ReportsWrongClock(t *testing.T) {
	err := New(Config{}).send(t.Context(), http.MethodGet, fetchtest.NewServer(t, 2200).URL, nil, nil)
	require.ErrorContains(t, err, "the server's certificate is not valid until 2200-01-01")
}

func TestNotifier_DoesNothingWithoutURL(t *testing.T) {
	n := New(Config{Path: filepath.Join(t.TempDir(), "notifications.json")})
	n.Enqueue(api.Event{Kind: "site"})
	n.Run(t.Context()) // returns without leaving a goroutine
	require.NoFileExists(t, n.Path)
}

func FuzzLoadQueue(f *testing.F) {
	f.Add([]byte(`[{"id":"msg_1","body":{"type":"site"},"rejections":3}]`))
	f.Add([]byte(`[{"id":1}]`))
	f.Fuzz(func(t *testing.T, text []byte) {
		n := New(Config{Path: filepath.Join(t.TempDir(), "notifications.json"), Log: slog.New(slog.DiscardHandler)})
		require.NoError(t, os.WriteFile(n.Path, text, 0o600))
		n.load()
		n.save()
		_, err := json.Marshal(n.queue)
		require.NoError(t, err)
	})
}

type fakeNode struct{ coordinator *atomic.Bool }

func (fakeNode) Names() (site, node string) { return "5a17e", "kiosk-1" }
func (n fakeNode) IsCoordinator() bool      { return n.coordinator.Load() }

func TestDescribeTransportError_NamesProxyButNotWebhook(t *testing.T) {
	const proxy = " through the proxy squid:3128"
	for want, cause := range map[string]error{
		"the proxy returned HTTP 403 Forbidden": fetch.ProxyError(http.StatusForbidden),
		"cannot connect to the proxy: the hostname cannot be resolved": &net.OpError{
			Op: "proxyconnect", Err: &net.DNSError{Name: "squid"},
		},
	} {
		err := describeTransportError(fmt.Errorf("https://S3cret.example: %w", cause), proxy)
		require.EqualError(t, err, "request"+proxy+": "+want)
	}
}
