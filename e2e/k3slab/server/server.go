// Package server implements `k3s server` in one process: the supervisor, the datastore, the real kube-apiserver,
// controller-manager and scheduler, K3s's small cloud provider controllers, and the server's own node.
package server

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"golang.org/x/sync/errgroup"
	"k8s.io/client-go/kubernetes"
	"k8s.io/component-base/version"

	"github.com/muster-edge/muster/e2e/k3slab/agent"
	"github.com/muster-edge/muster/e2e/k3slab/bootstrap"
	"github.com/muster-edge/muster/e2e/k3slab/datastore"
	"github.com/muster-edge/muster/e2e/k3slab/flags"
	"github.com/muster-edge/muster/e2e/k3slab/front"
	"github.com/muster-edge/muster/e2e/k3slab/host"
	"github.com/muster-edge/muster/e2e/k3slab/shutdown"
	"github.com/muster-edge/muster/e2e/k3slab/supervisor"
)

const (
	// readyPoll is the interval for polling the local API's readiness.
	readyPoll = 100 * time.Millisecond
	// minorVariable overrides the Kubernetes minor version used for the datastore.
	minorVariable = "K3SLAB_MINOR"
	// stopGrace is how long the API server may finish requests before etcd is closed. By default it would wait a minute
	// for watches.
	stopGrace = time.Second
)

type server struct {
	options     *flags.Options
	host        host.Host
	port        string
	advertise   string
	clusterCIDR string
	serviceCIDR string

	credentials credentials
	supervisor  *supervisor.Server
	api         *kubernetes.Clientset
	backend     backend
	store       *datastore.Store
	stored      atomic.Pointer[bootstrap.Data] // the datastore's copy, once it has been read
	etcd        atomic.Pointer[datastore.Etcd]
	ready       atomic.Bool
}

// Run implements `k3s server`. It returns nil when ctx is done or after --cluster-reset.
func Run(ctx context.Context, options *flags.Options) error {
	s, err := newServer(options)
	if err != nil {
		return err
	}
	minor, err := strconv.Atoi(cmp.Or(os.Getenv(minorVariable), version.Get().Minor))
	if err != nil {
		return fmt.Errorf("this version's minor number: %w", err)
	}
	var running runningDatastore
	if s.backend == kineSQLite {
		sqlite, err := datastore.OpenSQLite(ctx, s.credentials.dir, minor)
		if err != nil {
			return endOf(ctx, err)
		}
		defer sqlite.Close()
		s.store, running = &sqlite.Store, sqlite
	}
	if err := s.prepareCredentials(ctx); err != nil {
		return endOf(ctx, err)
	}
	listener, err := s.listen()
	if err != nil {
		return err
	}
	// The listener closes with the process. The API server panics if it is closed while the datastore shuts down.
	early, err := s.serveEarly(listener)
	if err != nil {
		return err
	}
	defer early.close()

	if s.backend != embeddedEtcd {
		return s.runAll(ctx, listener, early, running)
	}
	etcd, err := s.startEtcd(ctx, minor)
	if err != nil {
		return endOf(ctx, err)
	}
	defer etcd.Close()
	if err := s.saveToEtcd(ctx); err != nil {
		return endOf(ctx, err)
	}
	if options.Is("cluster-reset") {
		slog.Info("Managed etcd cluster membership has been reset, restart without --cluster-reset flag now.")
		return nil
	}
	return s.runAll(ctx, listener, early, etcd)
}

// runAll runs the components that need the datastore. running is nil for an external datastore.
func (s *server) runAll(ctx context.Context, listener *front.Listener, early *earlyServer, running runningDatastore) error {
	group, ctx := errgroup.WithContext(ctx)
	if running != nil {
		group.Go(func() error { return running.Wait(ctx) })
	}
	group.Go(func() error { return s.runAPIServer(ctx, listener, early) })
	group.Go(func() error { return s.runAboveAPI(ctx, group) })
	return shutdown.Request(waitBriefly(ctx, group))
}

// waitBriefly waits for the group, but at most stopGrace after ctx is done. Remaining goroutines die with the process.
func waitBriefly(ctx context.Context, group *errgroup.Group) error {
	ended := make(chan error, 1)
	go func() { ended <- group.Wait() }()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-ended:
		return err
	case <-time.After(stopGrace):
	}
	// The group's first error, or the cause of the parent's cancellation.
	return context.Cause(ctx)
}

func newServer(options *flags.Options) (*server, error) {
	self, err := host.Describe(options)
	if err != nil {
		return nil, err
	}
	port := options.Get("https-listen-port", "6443")
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return nil, fmt.Errorf("invalid --https-listen-port %q", port)
	}
	s := &server{
		options:     options,
		host:        self,
		port:        port,
		advertise:   options.Get("advertise-address", self.IP()),
		clusterCIDR: options.Get("cluster-cidr", "10.42.0.0/16"),
		serviceCIDR: options.Get("service-cidr", "10.43.0.0/16"),
	}
	s.credentials = credentials{dir: filepath.Join(self.DataDir, "server")}
	return s, s.selectBackend()
}

func (s *server) localURL() string { return "https://" + net.JoinHostPort("127.0.0.1", s.port) }

func (s *server) listen() (*front.Listener, error) {
	l, err := net.Listen("tcp", net.JoinHostPort(s.options.Get("bind-address", "0.0.0.0"), s.port))
	if err != nil {
		return nil, fmt.Errorf("listen for the API: %w", err)
	}
	return front.New(l), nil
}

// runAboveAPI waits for the API, then starts the components that need it.
func (s *server) runAboveAPI(ctx context.Context, group *errgroup.Group) error {
	if err := s.waitForAPI(ctx); err != nil {
		return endOf(ctx, err)
	}
	s.ready.Store(true)
	slog.Info("Kube API server is now running")
	s.holdSupervisorLeases(ctx, group)
	if !s.options.Is("disable-controller-manager") {
		go s.runUpstream(ctx, "controller-manager", group, s.runControllerManager)
	}
	if !s.options.Is("disable-scheduler") {
		go s.runUpstream(ctx, "scheduler", group, s.runScheduler)
	}
	if s.hasCloudController() {
		group.Go(func() error { return endOf(ctx, s.runCloudController(ctx)) })
	}
	group.Go(func() error { return s.runNodeController(ctx) })
	group.Go(func() error { return endOf(ctx, s.deploy(ctx)) })
	if agent.AddonsDir() != "" && !s.options.Is("disable-helm-controller") {
		group.Go(func() error { return s.runHelmController(ctx) })
	}
	if !s.options.Is("disable-agent") {
		group.Go(func() error { return s.runNode(ctx) })
	}
	if _, err := daemon.SdNotify(false, daemon.SdNotifyReady); err != nil {
		slog.Warn("notifying systemd", "error", err)
	}
	return nil
}

// runUpstream runs a component that calls os.Exit when its context is cancelled, which would skip closing etcd. The
// context is therefore never cancelled, and the goroutine lasts until the process exits.
func (s *server) runUpstream(ctx context.Context, name string, group *errgroup.Group, run func(context.Context) error) {
	err := run(context.WithoutCancel(ctx))
	if ctx.Err() != nil {
		return
	}
	group.Go(func() error { return fmt.Errorf("%s ended: %w", name, err) })
}

func (s *server) waitForAPI(ctx context.Context) error {
	for {
		attempt, cancel := context.WithTimeout(ctx, 2*time.Second)
		_, err := s.api.Discovery().RESTClient().Get().AbsPath("/readyz").DoRaw(attempt)
		cancel()
		if err == nil {
			return nil
		}
		slog.Debug("waiting for the API", "error", err)
		if err := host.Pause(ctx, readyPoll); err != nil {
			return err
		}
	}
}

// runNode runs the server's own node, which fetches its certificates through the
// supervisor as any agent does.
func (s *server) runNode(ctx context.Context) error {
	client, err := supervisor.Dial(ctx, s.localURL(), s.credentials.own)
	if err != nil {
		return endOf(ctx, fmt.Errorf("dial the own supervisor: %w", err))
	}
	node := &agent.Node{Host: s.host, Options: s.options, API: s.localURL(), Supervisor: client}
	if etcd := s.etcd.Load(); etcd != nil {
		node.EtcdName = etcd.Name()
	}
	return node.Run(ctx)
}

// endOf returns err, or nil if ctx is done.
func endOf(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}
