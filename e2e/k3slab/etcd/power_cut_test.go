// Package etcd tests k3s/etcd, symlinked here, against a real etcd, which the main module does not include.
package etcd

import (
	"fmt"
	"net"
	"net/url"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
	"go.etcd.io/etcd/server/v3/storage/wal"
)

// rounds is the number of simulated power cuts, each right after an acknowledged write.
const rounds = 100

func TestCommitAll_KeepsAcknowledgedWritesOnFollower(t *testing.T) {
	// The default 64 MB is slow to copy. All entries must fit in one segment, because etcd records the commit index
	// when it starts the next.
	wal.SegmentSizeBytes = 1 << 18
	a, b := configure(t, "a"), configure(t, "b")
	a.InitialCluster = fmt.Sprintf("a=%s,b=%s", &a.AdvertisePeerUrls[0], &b.AdvertisePeerUrls[0])
	b.InitialCluster = a.InitialCluster
	second := make(chan *embed.Etcd)
	go func() {
		etcd, err := embed.StartEtcd(b)
		if err != nil {
			t.Error(err)
		}
		second <- etcd
	}()
	first, err := embed.StartEtcd(a)
	other := <-second
	require.NoError(t, err)
	require.NotNil(t, other)
	defer first.Close()
	defer other.Close()
	<-first.Server.ReadyNotify()
	<-other.Server.ReadyNotify()

	client := v3client.New(first.Server)
	follower := b.Dir
	if first.Server.Leader() != first.Server.MemberID() {
		client, follower = v3client.New(other.Server), a.Dir
	}
	for round := range rounds {
		key := fmt.Sprint("write-", round)
		_, err := client.Put(t.Context(), key, "acknowledged")
		require.NoError(t, err)
		left := t.TempDir() // the follower's disk after a power cut at this point
		require.NoError(t, os.CopyFS(left, os.DirFS(follower)))
		// Control: without CommitAll the write must be lost, or the rest proves nothing.
		if round < 5 {
			without := t.TempDir()
			require.NoError(t, os.CopyFS(without, os.DirFS(left)))
			require.NotContains(t, alone(t, without), key)
		}
		marked, err := CommitAll(left)
		require.NoError(t, err)
		require.NotZero(t, marked)
		marked, err = CommitAll(left)
		require.NoError(t, err)
		require.Zero(t, marked)
		require.Len(t, alone(t, left), round+1)
	}
}

// configure returns a member configuration that persists its commit index as late as possible.
func configure(t *testing.T, name string) *embed.Config {
	c := embed.NewConfig()
	c.Name, c.Dir, c.LogLevel = name, t.TempDir(), "fatal"
	c.BackendBatchInterval, c.BackendBatchLimit = time.Hour, 1<<30
	c.TickMs, c.ElectionMs = 10, 500
	c.ListenPeerUrls, c.ListenClientUrls = loopback(t), loopback(t)
	c.AdvertisePeerUrls, c.AdvertiseClientUrls = c.ListenPeerUrls, c.ListenClientUrls
	c.InitialCluster = name + "=" + c.AdvertisePeerUrls[0].String()
	return c
}

func loopback(t *testing.T) []url.URL {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	return []url.URL{{Scheme: "http", Host: l.Addr().String()}}
}

// alone starts etcd as `k3s server --cluster-reset` does, and returns the written keys.
func alone(t *testing.T, dir string) (keys []string) {
	c := configure(t, "alone")
	c.Dir, c.ForceNewCluster, c.ElectionMs = dir, true, 50
	etcd, err := embed.StartEtcd(c)
	require.NoError(t, err)
	defer etcd.Close()
	<-etcd.Server.ReadyNotify()
	all, err := v3client.New(etcd.Server).Get(t.Context(), "write-", clientv3.WithPrefix())
	require.NoError(t, err)
	for _, pair := range all.Kvs {
		keys = append(keys, string(pair.Key))
	}
	return keys
}
