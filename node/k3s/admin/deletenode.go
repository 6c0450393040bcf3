package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/k3s/kubeapi"
	"github.com/muster-edge/muster/node/k3s/upstream"
)

// DeleteNode takes a node's Node object and its node password out of the cluster,
// through this server's own API, so that a node of this name registers anew. What
// is not there is no error. The Node is not forced away: finalizers have their
// say. It looks first, asks still whether what it found may go, and then deletes
// that and nothing newer of the same name, however long it took.
func (c *Cluster) DeleteNode(ctx context.Context, name string, confirm func(context.Context) error) error {
	err := c.withClient(k3s.Server, func(client apiClient) error {
		return client.deleteExisting(ctx, confirm, "/api/v1/nodes/"+url.PathEscape(name), nodePasswordPath(name))
	})
	if err != nil {
		return fmt.Errorf("forget Node %s: %w", name, err)
	}
	return nil
}

// DeleteNodePassword has the cluster take the password that a node next comes with.
func (c *Cluster) DeleteNodePassword(ctx context.Context, name string) error {
	err := c.withClient(k3s.Server, func(client apiClient) error {
		return client.deleteExisting(ctx, func(context.Context) error { return nil }, nodePasswordPath(name))
	})
	if err != nil {
		return fmt.Errorf("forget the password of Node %s: %w", name, err)
	}
	return nil
}

func nodePasswordPath(node string) string {
	return "/api/v1/namespaces/kube-system/secrets/" + url.PathEscape(upstream.NodePasswordSecret(node))
}

func (c apiClient) deleteExisting(ctx context.Context, confirm func(context.Context) error, paths ...string) error {
	found := map[string]string{} // UIDs by path
	for _, path := range paths {
		object, err := c.getMeta(ctx, path)
		if kubeapi.IsStatus(err, http.StatusNotFound) {
			continue
		}
		if err == nil && object.UID == "" {
			err = fmt.Errorf("GET %s: an object without a UID", path)
		}
		if err != nil {
			return err
		}
		found[path] = object.UID
	}
	if len(found) == 0 {
		return nil
	}
	if err := confirm(ctx); err != nil {
		return err
	}
	for _, path := range paths {
		uid, ok := found[path]
		if !ok {
			continue
		}
		err := c.Delete(ctx, path, uid)
		// With a conflict there is another one by now, which stays.
		if err != nil && !kubeapi.IsStatus(err, http.StatusNotFound) && !kubeapi.IsStatus(err, http.StatusConflict) {
			return err
		}
	}
	// A Node has finalizers. A kubelet that came back meanwhile would take it for its own, and lose it.
	for path, uid := range found {
		if err := c.checkDeleted(ctx, path, uid); err != nil {
			return err
		}
	}
	return nil
}

// finalizerTimeout is longer than the lease of K3s's controllers, which the node may have held. A finalizer that nobody
// answers for longer must not hold everybody up.
const finalizerTimeout = time.Minute

// checkDeleted returns an error while an object is being deleted.
func (c apiClient) checkDeleted(ctx context.Context, path, uid string) error {
	object, err := c.getMeta(ctx, path)
	if kubeapi.IsStatus(err, http.StatusNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	if object.UID == uid && time.Since(object.DeletionTimestamp) < finalizerTimeout {
		return fmt.Errorf("%s is being deleted", path)
	}
	return nil
}

// objectMeta is what is read of an object here.
type objectMeta struct {
	UID               string
	DeletionTimestamp time.Time
}

func (c apiClient) getMeta(ctx context.Context, path string) (objectMeta, error) {
	body, err := c.Get(ctx, path)
	var object struct{ Metadata objectMeta }
	if err == nil {
		err = json.Unmarshal(body, &object)
	}
	return object.Metadata, err
}
