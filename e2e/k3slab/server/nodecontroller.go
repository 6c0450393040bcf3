package server

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/muster-edge/muster/e2e/k3slab/host"
)

const (
	reconcileEvery = time.Second
	// passwordGrace is how long a node password may exist without a Node, since it is recorded before the kubelet
	// registers (MinOrphanSecretAge in pkg/nodepassword/controller.go).
	passwordGrace = 10 * time.Minute

	etcdNameAnnotation = "etcd.k3s.cattle.io/node-name"
	controlPlaneLabel  = "node-role.kubernetes.io/control-plane"
	etcdLabel          = "node-role.kubernetes.io/etcd"
)

// runNodeController cleans up after deleted Nodes, as K3s's supervisor does: it removes their passwords, and the etcd
// members of servers.
func (s *server) runNodeController(ctx context.Context) error {
	members := map[string]string{} // Node name to etcd member name, once seen
	for host.Pause(ctx, reconcileEvery) == nil {
		if err := s.reconcileNodes(ctx, members); err != nil && ctx.Err() == nil {
			slog.Warn("reconciling the nodes", "error", err)
		}
	}
	return nil
}

func (s *server) reconcileNodes(ctx context.Context, members map[string]string) error {
	list, err := s.api.CoreV1().Nodes().List(ctx, metav1.ListOptions{ResourceVersion: "0"})
	if err != nil {
		return fmt.Errorf("list nodes: %w", err)
	}
	uids := map[string]types.UID{}
	for i := range list.Items {
		node := &list.Items[i]
		uids[node.Name] = node.UID
		roles := []string{controlPlaneLabel}
		if member := node.Annotations[etcdNameAnnotation]; member != "" {
			members[node.Name] = member
			roles = append(roles, etcdLabel)
		}
		for _, label := range roles {
			if node.Name != s.host.Name || node.Labels[label] == "true" {
				continue
			}
			if err := s.setRoleLabel(ctx, label); err != nil {
				slog.Warn("setting a role label", "label", label, "error", err)
			}
		}
	}
	for node, member := range members {
		if _, present := uids[node]; present {
			continue
		}
		slog.Info("removing the etcd member of a deleted node", "node", node, "member", member)
		if err := s.etcd.Load().Remove(ctx, member); err != nil {
			return err
		}
		delete(members, node)
	}
	return s.reconcilePasswords(ctx, uids)
}

// setRoleLabel labels this server's Node (setNodeLabelsAndAnnotations in pkg/server/server.go, and
// pkg/etcd/metadata_controller.go).
func (s *server) setRoleLabel(ctx context.Context, label string) error {
	patch := fmt.Appendf(nil, `{"metadata": {"labels": {%q: "true"}}}`, label)
	_, err := s.api.CoreV1().Nodes().Patch(ctx, s.host.Name, types.MergePatchType, patch,
		metav1.PatchOptions{FieldManager: "k3s-supervisor@" + s.host.Name})
	return err
}

// reconcilePasswords makes each Node the owner of its password, so that the garbage collector frees the name of a deleted
// node. It deletes the passwords of nodes that never registered. uids has the UID of each Node, by name.
func (s *server) reconcilePasswords(ctx context.Context, uids map[string]types.UID) error {
	secrets := s.api.CoreV1().Secrets(metav1.NamespaceSystem)
	list, err := secrets.List(ctx, metav1.ListOptions{ResourceVersion: "0"})
	if err != nil {
		return fmt.Errorf("list node passwords: %w", err)
	}
	for _, secret := range list.Items {
		node, isPassword := strings.CutSuffix(secret.Name, nodePasswordSuffix)
		if !isPassword {
			continue
		}
		uid, present := uids[node]
		owner := metav1.OwnerReference{APIVersion: "v1", Kind: "Node", Name: node, UID: uid}
		var err error
		switch {
		case present && !slices.Contains(secret.OwnerReferences, owner):
			secret.OwnerReferences = []metav1.OwnerReference{owner}
			_, err = secrets.Update(ctx, &secret, metav1.UpdateOptions{})
		case !present && time.Since(secret.CreationTimestamp.Time) >= passwordGrace:
			err = secrets.Delete(ctx, secret.Name, metav1.DeleteOptions{})
		}
		if err != nil && !apierrors.IsNotFound(err) {
			return fmt.Errorf("reconcile the password of node %s: %w", node, err)
		}
	}
	return nil
}
