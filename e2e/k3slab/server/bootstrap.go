package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/muster-edge/muster/e2e/k3slab/bootstrap"
	"github.com/muster-edge/muster/e2e/k3slab/datastore"
	"github.com/muster-edge/muster/e2e/k3slab/host"
	"github.com/muster-edge/muster/e2e/k3slab/supervisor"
	"github.com/muster-edge/muster/e2e/k3slab/token"
)

const joinRetry = 2 * time.Second

// loadBootstrapData returns the data to reconcile the disk with, or nil where K3s has none or does not check. It
// follows Bootstrap in K3s's pkg/cluster/bootstrap.go.
func (s *server) loadBootstrapData(ctx context.Context, tok token.Token) (bootstrap.Data, error) {
	url := s.options.Get("server", "")
	switch {
	case s.backend != embeddedEtcd:
		return retry(ctx, "waiting for the datastore", datastore.ErrOtherToken, func() (bootstrap.Data, error) {
			return s.store.LoadBootstrap(ctx, tok.Password)
		})
	case s.options.Is("cluster-reset"):
		return nil, nil // see saveToEtcd
	case datastore.Exists(s.etcdDir()):
		return s.loadAsMember(ctx, url, tok)
	case url != "":
		return retry(ctx, "waiting for the server to join", supervisor.ErrRejected, func() (bootstrap.Data, error) {
			return s.fetchBootstrapData(ctx, url, tok)
		})
	default:
		// A new etcd. K3s does not read the SQLite database that it is about to migrate, so missing CAs are replaced.
		return nil, nil
	}
}

// loadAsMember tries the server at url once, then reads the member's own data: after a power cut the servers point at
// each other and none is up.
func (s *server) loadAsMember(ctx context.Context, url string, tok token.Token) (bootstrap.Data, error) {
	if url != "" {
		data, err := s.fetchBootstrapData(ctx, url, tok)
		if err == nil {
			return data, nil
		}
		slog.Warn("Unable to reconcile with remote datastore", "server", url, "error", err)
	}
	if !bootstrap.DirsPopulated(s.credentials.dir) {
		// K3s's ReconcileBootstrapData returns before it reads etcd, so missing CAs are replaced.
		return nil, nil
	}
	return datastore.LoadMemberBootstrap(s.etcdDir(), tok.Password)
}

func (s *server) fetchBootstrapData(ctx context.Context, url string, tok token.Token) (bootstrap.Data, error) {
	client, err := supervisor.Dial(ctx, url, tok)
	if err != nil {
		return nil, fmt.Errorf("failed to validate token: %w", err)
	}
	s.credentials.join = client
	return client.Bootstrap(ctx)
}

// retry calls load until it succeeds, fails with the error final, or ctx is done.
func retry(ctx context.Context, message string, final error, load func() (bootstrap.Data, error)) (bootstrap.Data, error) {
	for {
		data, err := load()
		if err == nil || errors.Is(err, final) {
			return data, err
		}
		slog.Warn(message, "error", err)
		if err := host.Pause(ctx, joinRetry); err != nil {
			return nil, err
		}
	}
}

// saveBootstrapData stores the files on disk unless the datastore has its copy already, and returns that copy.
func (s *server) saveBootstrapData(ctx context.Context, password string) (bootstrap.Data, error) {
	onDisk, err := bootstrap.Read(s.credentials.dir)
	if err != nil {
		return nil, err
	}
	stored, err := s.store.SaveBootstrap(ctx, password, onDisk)
	if err != nil {
		return nil, err
	}
	s.stored.Store(&stored)
	return stored, nil
}

// saveToEtcd saves the bootstrap data once etcd runs. After --cluster-reset the datastore's copy replaces the files,
// even newer ones, and the old directory is kept (K3s's pkg/etcd/etcd.go, Reset, and ReconcileBootstrapData).
func (s *server) saveToEtcd(ctx context.Context) error {
	c := &s.credentials
	stored, err := s.saveBootstrapData(ctx, c.own.Password)
	if err != nil || !s.options.Is("cluster-reset") {
		return err
	}
	backup := fmt.Sprintf("%s-%d", c.tls(), time.Now().Unix())
	if err := errors.Join(os.MkdirAll(backup, 0o700), os.CopyFS(backup, os.DirFS(c.tls()))); err != nil {
		return fmt.Errorf("cluster reset failed to back up server TLS dir: %w", err)
	}
	if err := stored.Write(c.dir); err != nil {
		return err
	}
	if err := s.generateMissing(c.own.Password); err != nil {
		return err
	}
	return s.issueCredentials(c.own.Password)
}

// BootstrapData implements supervisor.Cluster. Like K3s's serveBootstrap it prefers the datastore's copy.
func (s *server) BootstrapData() (bootstrap.Data, error) {
	if stored := s.stored.Load(); stored != nil {
		return *stored, nil
	}
	return bootstrap.Read(s.credentials.dir)
}
