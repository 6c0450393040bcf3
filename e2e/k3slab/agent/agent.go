// Package agent runs a node. It fetches the node's certificates from a server and runs either a real kubelet or
// kubemark's hollow kubelet, which uses a fake container runtime.
package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"golang.org/x/sync/errgroup"

	"github.com/muster-edge/muster/e2e/k3slab/balancer"
	"github.com/muster-edge/muster/e2e/k3slab/flags"
	"github.com/muster-edge/muster/e2e/k3slab/host"
	"github.com/muster-edge/muster/e2e/k3slab/shutdown"
	"github.com/muster-edge/muster/e2e/k3slab/supervisor"
	"github.com/muster-edge/muster/e2e/k3slab/token"
)

const (
	joinRetry     = 2 * time.Second
	serversEvery  = 10 * time.Second
	balancerState = "agent/etc/k3s-agent-load-balancer.json"
)

// Run implements `k3s agent`. It returns nil when ctx is done.
func Run(ctx context.Context, options *flags.Options) error {
	self, err := host.Describe(options)
	if err != nil {
		return err
	}
	join, err := joinTarget(options)
	if err != nil {
		return err
	}
	tok, err := joinToken(options)
	if err != nil {
		return err
	}
	lb, err := balancer.Listen(net.JoinHostPort("127.0.0.1", options.Get("lb-server-port", "6444")), join,
		filepath.Join(self.DataDir, balancerState))
	if err != nil {
		return err
	}
	defer lb.Close()
	api := "https://" + lb.Addr().String()
	client, err := waitForServer(ctx, api, join, tok)
	if err != nil {
		return err
	}
	if _, err := waitForRegistries(ctx, options); err != nil {
		return err
	}
	// K3s notifies systemd as soon as it has its configuration, not when the node is Ready.
	if _, err := daemon.SdNotify(false, daemon.SdNotifyReady); err != nil {
		slog.Warn("notifying systemd", "error", err)
	}
	node := &Node{Host: self, Options: options, API: api, Supervisor: client}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { lb.Follow(ctx, serversEvery, client.APIServers); return nil })
	group.Go(func() error { return node.Run(ctx) })
	return shutdown.Request(group.Wait())
}

// joinTarget returns the host:port of --server.
func joinTarget(options *flags.Options) (string, error) {
	server := options.Get("server", "")
	if server == "" {
		return "", errors.New("--server is required")
	}
	u, err := url.Parse(server)
	if err != nil || u.Scheme != "https" || u.Hostname() == "" {
		return "", fmt.Errorf("invalid --server %q: not an https URL", server)
	}
	port := u.Port()
	if port == "" {
		port = "443"
	}
	return net.JoinHostPort(u.Hostname(), port), nil
}

func joinToken(options *flags.Options) (token.Token, error) {
	line, err := options.Token()
	if err != nil {
		return token.Token{}, err
	}
	if line == "" {
		return token.Token{}, errors.New("--token is required")
	}
	return token.Parse(line, token.Node)
}

// waitForServer retries forever, even if the token is rejected, as a K3s agent does.
func waitForServer(ctx context.Context, api, join string, tok token.Token) (*supervisor.Client, error) {
	for {
		client, err := supervisor.Dial(ctx, api, tok)
		if err == nil {
			if _, err = client.Config(ctx); err == nil {
				return client, nil
			}
		}
		slog.Error("failed to get configuration", "server", join, "error", err)
		if err := host.Pause(ctx, joinRetry); err != nil {
			return nil, err
		}
	}
}

// TemporaryDir empties and returns the directory to use as the kubelet's TMPDIR. kubemark leaks hollow-kubelet.* and
// kubelet_remote_*.sock on every start.
func TemporaryDir(dataDir string) (string, error) {
	dir := filepath.Join(dataDir, "agent", "tmp")
	if err := os.RemoveAll(dir); err != nil {
		return "", fmt.Errorf("empty the temporary folder: %w", err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", fmt.Errorf("make the temporary folder: %w", err)
	}
	return dir, nil
}
