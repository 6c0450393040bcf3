package server

import (
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sync/errgroup"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"

	"github.com/muster-edge/muster/e2e/k3slab/shutdown"
)

// holdSupervisorLeases competes for the leases of K3s's own controllers: "k3s" (runControllers in pkg/server/server.go)
// and, with embedded etcd, "k3s-etcd" (Register in pkg/etcd/etcd.go). The fake runs no controllers under them. They
// matter because K3s exits when it loses one.
func (s *server) holdSupervisorLeases(ctx context.Context, group *errgroup.Group) {
	if !s.elects() {
		return
	}
	group.Go(func() error { return s.holdSupervisorLease(ctx, "k3s") })
	if s.etcd.Load() != nil {
		group.Go(func() error { return s.holdSupervisorLease(ctx, "k3s-etcd") })
	}
}

// holdSupervisorLease follows RunOrDie in github.com/rancher/wrangler/pkg/leader. It returns nil when ctx is done.
func (s *server) holdSupervisorLease(ctx context.Context, name string) error {
	hostname, err := os.Hostname()
	if err != nil {
		return err
	}
	config := leaderelection.LeaderElectionConfig{
		Lock: &resourcelock.LeaseLock{
			LeaseMeta:  metav1.ObjectMeta{Namespace: metav1.NamespaceSystem, Name: name},
			Client:     s.api.CoordinationV1(),
			LockConfig: resourcelock.ResourceLockConfig{Identity: hostname},
		},
		LeaseDuration: 45 * time.Second, RenewDeadline: 30 * time.Second, RetryPeriod: 2 * time.Second,
		ReleaseOnCancel: true,
		Callbacks:       leaderelection.LeaderCallbacks{OnStartedLeading: func(context.Context) {}, OnStoppedLeading: func() {}},
	}
	if err := overrideTimers(&config); err != nil {
		return err
	}
	leaderelection.RunOrDie(ctx, config)
	return endOf(ctx, shutdown.Fatal(fmt.Errorf("leaderelection lost for %s", name)))
}

// overrideTimers applies the environment variables that wrangler reads.
func overrideTimers(config *leaderelection.LeaderElectionConfig) (err error) {
	for name, timer := range map[string]*time.Duration{
		"CATTLE_ELECTION_LEASE_DURATION": &config.LeaseDuration,
		"CATTLE_ELECTION_RENEW_DEADLINE": &config.RenewDeadline,
		"CATTLE_ELECTION_RETRY_PERIOD":   &config.RetryPeriod,
	} {
		if value := os.Getenv(name); value != "" {
			if *timer, err = time.ParseDuration(value); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
	}
	return nil
}
