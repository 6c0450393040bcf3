package admin

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/upstream"
)

// DeleteNode deletes a node's Node object and node password through the local API server, so that a node with this name
// can register again. Missing objects are not an error, and finalizers are respected. It reads the objects, calls
// confirm, and then deletes them by UID, so that it never deletes a newer object of the same name.
func (c *Cluster) DeleteNode(ctx context.Context, name string, confirm func(context.Context) error) error {
	err := c.withClient(k3s.Server, func(client apiClient) error {
		return client.deleteExisting(ctx, confirm, "/api/v1/nodes/"+url.PathEscape(name), nodePasswordPath(name))
	})
	if err != nil {
		return fmt.Errorf("delete Node %s: %w", name, err)
	}
	return nil
}

// DeleteNodePassword deletes a node's password, so that the cluster accepts the next one that the node presents.
func (c *Cluster) DeleteNodePassword(ctx context.Context, name string) error {
	err := c.withClient(k3s.Server, func(client apiClient) error {
		return client.deleteExisting(ctx, func(context.Context) error { return nil }, nodePasswordPath(name))
	})
	if err != nil {
		return fmt.Errorf("delete the password of Node %s: %w", name, err)
	}
	return nil
}

func nodePasswordPath(node string) string {
	return "/api/v1/namespaces/kube-system/secrets/" + url.PathEscape(upstream.NodePasswordSecret(node))
}

func (c apiClient) deleteExisting(ctx context.Context, confirm func(context.Context) error, paths ...string) error {
	found := map[string]string{} // UIDs by path
	for _, path := range paths {
		var object metav1.PartialObjectMetadata
		err := c.GetJSON(ctx, path, &object)
		if kubeapi.IsStatus(err, http.StatusNotFound) {
			continue
		}
		if err == nil && object.UID == "" {
			err = fmt.Errorf("GET %s: the object has no UID", path)
		}
		if err != nil {
			return err
		}
		found[path] = string(object.UID)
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
		// A conflict means that a new object has replaced it, which must be kept.
		if err != nil && !kubeapi.IsStatus(err, http.StatusNotFound) && !kubeapi.IsStatus(err, http.StatusConflict) {
			return err
		}
	}
	// A Node has finalizers. A kubelet that returned before they finish would adopt the old object and then lose it.
	for path, uid := range found {
		if err := c.checkDeleted(ctx, path, uid); err != nil {
			return err
		}
	}
	return nil
}

// finalizerTimeout limits the wait for a Node's finalizers, so that a stuck one does not block the caller. It exceeds
// the leader election lease of K3s's controllers, which the deleted node may have held.
const finalizerTimeout = time.Minute

// checkDeleted returns an error while an object is being deleted.
func (c apiClient) checkDeleted(ctx context.Context, path, uid string) error {
	var object metav1.PartialObjectMetadata
	err := c.GetJSON(ctx, path, &object)
	if kubeapi.IsStatus(err, http.StatusNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	isFinalizing := object.DeletionTimestamp != nil && time.Since(object.DeletionTimestamp.Time) < finalizerTimeout
	if string(object.UID) == uid && isFinalizing {
		return fmt.Errorf("%s is being deleted", path)
	}
	return nil
}
