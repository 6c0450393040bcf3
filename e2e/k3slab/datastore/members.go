package datastore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"google.golang.org/grpc"

	"github.com/muster-edge/muster/e2e/k3slab/host"
	"github.com/muster-edge/muster/e2e/k3slab/supervisor"
)

const (
	dialTimeout    = 5 * time.Second
	requestTimeout = 10 * time.Second
	// joinRetry allows time for another server's learner to be promoted: etcd permits only one learner at a time.
	joinRetry    = 2 * time.Second
	promoteRetry = 250 * time.Millisecond
)

// Members lists the members of the cluster.
func (e *Etcd) Members(ctx context.Context) ([]supervisor.Member, error) {
	client, err := e.dial([]string{Endpoint})
	if err != nil {
		return nil, err
	}
	defer client.Close()
	list, err := client.MemberList(ctx)
	if err != nil {
		return nil, fmt.Errorf("list etcd members: %w", err)
	}
	var members []supervisor.Member
	for _, m := range list.Members {
		members = append(members, supervisor.Member{
			ID: m.ID, Name: m.Name, PeerURLs: m.PeerURLs, ClientURLs: m.ClientURLs, Learner: m.IsLearner,
		})
	}
	return members, nil
}

// Remove removes another member by name. It ignores unknown names and this member's own.
func (e *Etcd) Remove(ctx context.Context, name string) error {
	if name == e.name {
		return nil
	}
	members, err := e.Members(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(members, func(m supervisor.Member) bool { return m.Name == name })
	if i < 0 {
		return nil
	}
	client, err := e.dial([]string{Endpoint})
	if err != nil {
		return err
	}
	defer client.Close()
	if _, err := client.MemberRemove(ctx, members[i].ID); err != nil && !errors.Is(err, rpctypes.ErrMemberNotFound) {
		return fmt.Errorf("remove etcd member %s: %w", name, err)
	}
	return nil
}

// join adds this member as a learner and returns etcd's initial cluster. Concurrent joins fail with "too many learner
// members" or "unhealthy cluster" and are retried.
func (e *Etcd) join(ctx context.Context, config Config) (initial string, err error) {
	for {
		var members []supervisor.Member
		if members, err = config.Join.Members(ctx); err == nil {
			if initial, err = e.addLearner(ctx, members, peerURL(config.NodeIP)); err == nil {
				return initial, nil
			}
		}
		if errors.Is(err, supervisor.ErrRejected) {
			return "", fmt.Errorf("join the etcd cluster: %w", err)
		}
		slog.Warn("waiting to join the etcd cluster", "error", err)
		if err := host.Pause(ctx, joinRetry); err != nil {
			return "", err
		}
	}
}

func (e *Etcd) addLearner(ctx context.Context, members []supervisor.Member, self string) (initial string, err error) {
	var voters []string
	for _, m := range members {
		if m.Name != "" && m.Name != e.name && slices.Contains(m.PeerURLs, self) {
			return "", fmt.Errorf("%w: duplicate node name or IP found, please use a unique name: etcd member %s already has %s",
				supervisor.ErrRejected, m.Name, self)
		}
		if !m.Learner {
			voters = append(voters, m.ClientURLs...)
		}
	}
	client, err := e.dial(voters)
	if err != nil {
		return "", err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var all []*etcdserverpb.Member
	added, err := client.MemberAddAsLearner(ctx, []string{self})
	switch {
	case err == nil:
		all = added.Members
	case errors.Is(err, rpctypes.ErrPeerURLExist): // added by an earlier attempt
		list, err := client.MemberList(ctx)
		if err != nil {
			return "", fmt.Errorf("list etcd members: %w", err)
		}
		all = list.Members
	default:
		return "", fmt.Errorf("add this etcd member: %w", err)
	}
	var entries []string
	for _, m := range all {
		name := m.Name
		if name == "" && slices.Contains(m.PeerURLs, self) {
			name = e.name
		}
		for _, u := range m.PeerURLs {
			entries = append(entries, name+"="+u)
		}
	}
	return strings.Join(entries, ","), nil
}

// promote requests promotion to voter, which the leader refuses while the learner lags. It gives up if etcd stops.
func (e *Etcd) promote(ctx context.Context) error {
	server := e.embed.Server
	for logged := false; ; {
		if server.Cluster().Member(server.Leader()) != nil { // PromoteMember would wait for an election
			attempt, cancel := context.WithTimeout(ctx, requestTimeout)
			_, err := server.PromoteMember(attempt, uint64(server.MemberID()))
			cancel()
			done := err == nil || errors.Is(err, membership.ErrMemberNotLearner)
			if done && !server.IsLearner() { // the learner applies the promotion after the leader
				return nil
			}
			if !done && !logged {
				slog.Info("waiting for promotion of the etcd learner", "error", err)
				logged = true
			}
		}
		select {
		case <-server.StopNotify():
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(promoteRetry):
		}
	}
}

func (e *Etcd) dial(endpoints []string) (*clientv3.Client, error) {
	config, err := tlsInfo(e.tlsDir, "client", "server-ca").ClientConfig()
	if err != nil {
		return nil, fmt.Errorf("load etcd client certificate in %s: %w", filepath.Clean(e.tlsDir), err)
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints: endpoints, TLS: config, DialTimeout: dialTimeout,
		// Block, so that an unreachable endpoint fails here and not on the first request.
		DialOptions: []grpc.DialOption{grpc.WithBlock()}, //nolint:staticcheck // the etcd client still dials this way
	})
	if err != nil {
		return nil, fmt.Errorf("dial etcd at %s: %w", strings.Join(endpoints, ", "), err)
	}
	return client, nil
}
