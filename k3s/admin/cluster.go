// Package admin performs administrative operations on a K3s cluster, such as removing etcd members, draining and
// deleting nodes, and managing RBAC. Its callers decide when.
//
// It calls the local API server and etcd with the node's own credentials. Package k3s runs them.
package admin

import (
	"context"
	"fmt"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// Cluster performs operations on the local node's cluster. Most of them require a server. The zero value is ready to
// use, and is safe for concurrent use.
type Cluster struct {
	// Root is prepended to K3s's paths. Tests set it to a temporary directory.
	Root string
	// propagationDelay replaces defaultPropagationDelay in tests.
	propagationDelay time.Duration

	mu sync.Mutex
	// etcd is reused between calls, because a TLS handshake costs more than the requests.
	etcd *etcdClient
}

// Close closes the cached etcd connections.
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

// requestTimeout limits one request to the API server.
const requestTimeout = 6 * time.Second

// apiClient adds this package's requests to a Kubernetes client.
type apiClient struct{ *kubeapi.Client }

// listTrimmed returns the objects of a collection without their annotations and managed fields. A tenant can make those
// large, and create many objects.
func listTrimmed[T any, P interface {
	*T
	metav1.Object
}](ctx context.Context, c apiClient, path, labelSelector string) (all []T, err error) {
	err = kubeapi.Each(ctx, c.Client, path, labelSelector, kubeapi.WholeObjects, func(o T) {
		P(&o).SetAnnotations(nil)
		P(&o).SetManagedFields(nil)
		all = append(all, o)
	})
	if err != nil {
		return nil, err
	}
	return all, nil
}

// withClient calls fn with a client that uses the node's credentials for role.
func (c *Cluster) withClient(role k3s.Role, fn func(apiClient) error) error {
	return c.withKubeconfig(k3s.KubeconfigPath(role), fn)
}

func (c *Cluster) withKubeconfig(path string, fn func(apiClient) error) error {
	client, err := kubeapi.Open(c.Root+path, requestTimeout)
	if err != nil {
		return err
	}
	defer client.Close()
	return fn(apiClient{client})
}

// diagnose is [kubeapi.Client.Diagnose]. Without usable credentials, the node has no API server either.
func (c *Cluster) diagnose(ctx context.Context, role k3s.Role, err error) error {
	client, openErr := kubeapi.Open(c.Root+k3s.KubeconfigPath(role), requestTimeout)
	if openErr != nil {
		return fmt.Errorf("%w: %w", kubeapi.ErrNotReady, err)
	}
	defer client.Close()
	return client.Diagnose(ctx, err)
}

// IsServing reports whether the local API server is ready now, whereas [k3s.State] may be ten seconds old. It returns
// false if ctx is done.
func (c *Cluster) IsServing(ctx context.Context) bool {
	return c.withClient(k3s.Server, func(client apiClient) error {
		_, err := client.Get(ctx, "/readyz")
		return err
	}) == nil
}
