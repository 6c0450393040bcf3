package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/k3s/kubeapi"
	"github.com/muster-edge/muster/node/k3s/upstream"
)

// Drain performs one step of `kubectl drain` on the local Node and returns the pods that remain. It evicts only pods
// that are recreated elsewhere, so not DaemonSet, static or unmanaged pods. The node's own credentials suffice.
func (c *Cluster) Drain(ctx context.Context, role k3s.Role, node string) (remaining []string, err error) {
	err = c.withClient(role, func(client apiClient) error {
		if err := client.cordon(ctx, node, true); err != nil {
			return err
		}
		pods, err := client.listPods(ctx, node)
		if err != nil {
			return err
		}
		var errs error
		for _, p := range pods {
			if !p.isEvictable() {
				continue
			}
			remaining = append(remaining, p.Metadata.Name)
			if !p.Metadata.DeletionTimestamp.IsZero() {
				continue
			}
			err := client.evict(ctx, p)
			// 429 means that a PodDisruptionBudget blocks the eviction for now.
			if err != nil && !kubeapi.IsStatus(err, http.StatusTooManyRequests) && !kubeapi.IsStatus(err, http.StatusNotFound) {
				errs = errors.Join(errs, err)
			}
		}
		return errs
	})
	if err != nil {
		return remaining, fmt.Errorf("drain Node %s: %w", node, err)
	}
	return remaining, nil
}

// DNSStarting reports whether cluster DNS has pods and none of them is ready. Only a server may call it.
func (c *Cluster) DNSStarting(ctx context.Context) (starting bool, err error) {
	var pods, ready int
	err = c.withClient(k3s.Server, func(client apiClient) error {
		var list struct {
			Items []struct {
				pod
				Status struct {
					Conditions []struct{ Type, Status string }
				}
			}
		}
		query := url.Values{"labelSelector": {upstream.DNSPodSelector}}
		if err := client.getJSON(ctx, "/api/v1/namespaces/"+systemNamespace+"/pods?"+query.Encode(), &list); err != nil {
			return err
		}
		pods = len(list.Items)
		for _, p := range list.Items {
			isReady := slices.Contains(p.Status.Conditions, struct{ Type, Status string }{"Ready", "True"})
			if isReady && p.Metadata.DeletionTimestamp.IsZero() {
				ready++
			}
		}
		return nil
	})
	if err != nil {
		return false, fmt.Errorf("list the cluster DNS pods: %w", err)
	}
	return pods > 0 && ready == 0, nil
}

// Uncordon makes the local Node schedulable again if Drain cordoned it.
func (c *Cluster) Uncordon(ctx context.Context, role k3s.Role, node string) error {
	err := c.withClient(role, func(client apiClient) error { return client.cordon(ctx, node, false) })
	if err != nil {
		return fmt.Errorf("uncordon Node %s: %w", node, err)
	}
	return nil
}

// cordon patches the Node only if it needs to change, conditional on the resourceVersion that it read.
func (c apiClient) cordon(ctx context.Context, name string, on bool) error {
	path := "/api/v1/nodes/" + url.PathEscape(name)
	body, err := c.Get(ctx, path)
	if err != nil {
		return err
	}
	var node struct {
		Metadata struct {
			ResourceVersion string
			Annotations     map[string]string
		}
		Spec struct{ Unschedulable bool }
	}
	if err := json.Unmarshal(body, &node); err != nil {
		return fmt.Errorf("read Node %s: %w", name, err)
	}
	_, ours := node.Metadata.Annotations[k3s.CordonAnnotation]
	var mark, unschedulable any // null deletes
	switch {
	case on && node.Spec.Unschedulable, !on && !ours:
		return nil
	case on:
		mark, unschedulable = time.Now().UTC().Format(time.RFC3339), true
	}
	patch, err := json.Marshal(map[string]any{
		"metadata": map[string]any{
			"resourceVersion": node.Metadata.ResourceVersion, "annotations": map[string]any{k3s.CordonAnnotation: mark},
		},
		"spec": map[string]any{"unschedulable": unschedulable},
	})
	if err == nil {
		_, err = c.Do(ctx, http.MethodPatch, path, patch)
	}
	return err
}

// pod is the subset of a Pod that this package reads.
type pod struct {
	Metadata struct {
		Name, Namespace      string
		UID, ResourceVersion string
		DeletionTimestamp    time.Time
		OwnerReferences      []ownerReference
	}
	Spec struct {
		NodeName    string
		Tolerations []toleration
		Volumes     []map[string]any // a name, and the source under its type
	}
	Status struct{ Conditions conditions }
}

type ownerReference struct {
	Kind       string
	Controller bool
}

// isEvictable reports whether a controller recreates the pod on another node. Static pods are owned by the Node.
func (p pod) isEvictable() bool {
	return slices.ContainsFunc(p.Metadata.OwnerReferences, func(o ownerReference) bool {
		return o.Controller && o.Kind != "DaemonSet" && o.Kind != "Node"
	})
}

// listPods returns the pods on a node that have not terminated.
func (c apiClient) listPods(ctx context.Context, node string) ([]pod, error) {
	query := url.Values{"fieldSelector": {"spec.nodeName=" + node + ",status.phase!=Succeeded,status.phase!=Failed"}}
	body, err := c.Get(ctx, "/api/v1/pods?"+query.Encode())
	if err != nil {
		return nil, err
	}
	var list struct{ Items []pod }
	if err := json.Unmarshal(body, &list); err != nil {
		return nil, fmt.Errorf("list the pods on Node %s: %w", node, err)
	}
	return list.Items, nil
}

func (c apiClient) evict(ctx context.Context, p pod) error {
	eviction, err := json.Marshal(map[string]any{
		"apiVersion": "policy/v1", "kind": "Eviction",
		"metadata": map[string]string{"name": p.Metadata.Name, "namespace": p.Metadata.Namespace},
	})
	if err == nil {
		path := "/api/v1/namespaces/" + url.PathEscape(p.Metadata.Namespace) + "/pods/" +
			url.PathEscape(p.Metadata.Name) + "/eviction"
		_, err = c.Do(ctx, http.MethodPost, path, eviction)
	}
	return err
}
