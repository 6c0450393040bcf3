// Package workloads reads the state of a cluster's workloads, and the requests that they declare, whoever installed
// them. It keeps no state. Its caller decides what a state means for a rollout or for the site's health.
package workloads

import (
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/muster-edge/muster/k3s/kubeapi"
)

// Client reads one cluster. It is safe for concurrent use.
type Client struct {
	Kubeconfig string
}

// requestTimeout limits one request to the API server. It allows for an admission webhook's maximum of 30 seconds.
const requestTimeout = 35 * time.Second

// session is the state of one call.
type session struct {
	api      *kubeapi.Client
	resolver kubeapi.Resolver
}

func newSession(api *kubeapi.Client) *session {
	return &session{api: api, resolver: kubeapi.Resolver{Client: api}}
}

func (c *Client) open() (*session, error) {
	api, err := kubeapi.Open(c.Kubeconfig, requestTimeout)
	return newSession(api), err
}

// object is a Kubernetes object of any kind.
type object struct{ unstructured.Unstructured }

func newObject(apiVersion, kind, namespace, name string) object {
	return object{*kubeapi.NewObject(apiVersion, kind, namespace, name)}
}

// groupKind returns a name such as "Deployment.apps", or "Pod" in the core group.
func (o object) groupKind() string { return o.GroupVersionKind().GroupKind().String() }

func (o object) isCustom() bool { return kubeapi.IsCustom(o.GroupVersionKind()) }

// isWorkload reports whether an object keeps pods running.
func (o object) isWorkload() bool {
	return o.groupKind() != kubeapi.KindJob && slices.Contains(kubeapi.PodOwnerKinds, o.groupKind())
}
