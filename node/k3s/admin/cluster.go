// Package admin does to a cluster of K3s what its administrator would: members of etcd that are gone leave it, pods leave
// a node that restarts, a node is forgotten, people are kept away. It decides none of that.
//
// It asks the API server and etcd of this machine, as who the machine is. Package k3s runs them.
package admin

import (
	"context"
	"sync"
	"time"

	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/k3s/kubeapi"
)

// Cluster is what a node can do to the cluster that it is part of, most of it only as
// a server. The zero value is this machine's. Its methods may be called at the same
// time.
type Cluster struct {
	// Root is before the paths of K3s's files: tests have a folder there.
	Root string

	mu sync.Mutex
	// etcd is kept between calls: a handshake costs more than all that is said.
	etcd *etcdClient
}

// Close gives back what was kept between calls.
func (c *Cluster) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.etcd != nil {
		c.etcd.close()
		c.etcd = nil
	}
}

func (c *Cluster) openEtcdClient() (*etcdClient, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.etcd == nil {
		client, err := openEtcd(c.Root)
		if err != nil {
			return nil, err
		}
		c.etcd = client
	}
	return c.etcd, nil
}

// requestTimeout bounds one question to the API server.
const requestTimeout = 6 * time.Second

// apiClient is an API server with what is asked of it here.
type apiClient struct{ *kubeapi.Client }

// withClient puts a question to the API server, as who this machine is.
func (c *Cluster) withClient(role k3s.Role, fn func(apiClient) error) error {
	client, err := kubeapi.Open(c.Root+k3s.KubeconfigPath(role), requestTimeout)
	if err != nil {
		return err
	}
	defer client.Close()
	return fn(apiClient{client})
}

// IsServing asks this server's API whether it is ready now. The answer in [k3s.State] may be ten seconds old. Serves also
// returns false when ctx has ended.
func (c *Cluster) IsServing(ctx context.Context) bool {
	return c.withClient(k3s.Server, func(client apiClient) error {
		_, err := client.Get(ctx, "/readyz")
		return err
	}) == nil
}
