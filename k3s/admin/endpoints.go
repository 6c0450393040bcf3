package admin

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

const (
	// The reason and message of the Ready condition that takes a pod out of its Services.
	withdrawnReason  = "MusterEvictionPending"
	withdrawnMessage = "The pod is about to be evicted."

	// defaultPropagationDelay is the time between a change of an EndpointSlice and the end of the last request that
	// was routed without it. kube-proxy syncs at most once per second.
	defaultPropagationDelay = 3 * time.Second
	// endpointPolls is how often per propagation delay the EndpointSlices are read until they change.
	endpointPolls = 10
)

func endpointSlicesPath(namespace string) string {
	return "/apis/discovery.k8s.io/v1/namespaces/" + url.PathEscape(namespace) + "/endpointslices"
}

// followsPods reports whether Kubernetes derives the EndpointSlice with these labels from the readiness of pods.
func followsPods(labels map[string]string) bool {
	return labels[discoveryv1.LabelManagedBy] == "endpointslice-controller.k8s.io"
}

// backends maps each Service to its pods, and those to whether they serve. Names are "namespace/name".
type backends map[string]map[string]bool

// servicesOf returns the Services that select a pod.
func (b backends) servicesOf(p pod) (services []string) {
	for service, pods := range b {
		if _, selected := pods[p.name()]; selected {
			services = append(services, service)
		}
	}
	return services
}

// dependents returns the Services of a pod in which no other pod serves.
func (b backends) dependents(p pod) []string {
	return slices.DeleteFunc(b.servicesOf(p), func(service string) bool {
		for name, serving := range b[service] {
			if serving && name != p.name() {
				return true
			}
		}
		return false
	})
}

func (b backends) isServing(p pod) bool {
	return slices.ContainsFunc(b.servicesOf(p), func(service string) bool { return b[service][p.name()] })
}

// evictor evicts pods after their Services have stopped sending them requests. Kubernetes does both at once, which
// fails requests unless the pod outlives its SIGTERM.
type evictor struct {
	pods, endpoints apiClient
	delay           time.Duration
}

func (c *Cluster) newEvictor(pods, endpoints apiClient) evictor {
	return evictor{pods, endpoints, cmp.Or(c.propagationDelay, defaultPropagationDelay)}
}

// backends reads the Services in the pods' namespaces.
func (e evictor) backends(ctx context.Context, pods []pod) (backends, error) {
	namespaces := map[string]bool{}
	for _, p := range pods {
		namespaces[p.Namespace] = true
	}
	all := backends{}
	for namespace := range namespaces {
		path := endpointSlicesPath(namespace)
		err := kubeapi.Each(ctx, e.endpoints.Client, path, "", kubeapi.WholeObjects, func(slice discoveryv1.EndpointSlice) {
			if !followsPods(slice.Labels) {
				return
			}
			service := namespace + "/" + slice.Labels[discoveryv1.LabelServiceName]
			if all[service] == nil {
				all[service] = map[string]bool{}
			}
			for _, endpoint := range slice.Endpoints {
				serving := ptr.Deref(endpoint.Conditions.Serving, false) && !ptr.Deref(endpoint.Conditions.Terminating, false)
				target := ptr.Deref(endpoint.TargetRef, corev1.ObjectReference{})
				all[service][namespace+"/"+target.Name] = serving
			}
		})
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}

// evict evicts pods that share no Service. It skips a pod that a PodDisruptionBudget protects, that its Services still
// list, or that one of them has come to depend on.
//
// It sets Ready to False first. The kubelet reverts that at its next status sync, so an interrupted eviction needs no
// cleanup. Those syncs are ten seconds apart, so one of two attempts in a row is undisturbed.
func (e evictor) evict(ctx context.Context, pods []pod) (err error) {
	pods, err = filterPods(pods, func(p pod) (bool, error) {
		err := e.pods.evict(ctx, p, &metav1.DeleteOptions{DryRun: []string{metav1.DryRunAll}})
		return err == nil, ignoreBlockedEviction(err)
	})
	for attempt := 0; attempt < 2 && len(pods) > 0; attempt++ {
		var attemptErr error
		pods, attemptErr = e.attempt(ctx, pods)
		err = errors.Join(err, attemptErr)
	}
	return err
}

// attempt withdraws and evicts pods, and returns those that the kubelet has made ready again.
func (e evictor) attempt(ctx context.Context, pods []pod) (reverted []pod, err error) {
	pods, withdrawErr := filterPods(pods, func(p pod) (bool, error) {
		notReady := p.Status.Conditions.withReady(statusFalse, withdrawnReason, withdrawnMessage)
		err := e.pods.setConditions(ctx, p.path(), p.ResourceVersion, notReady)
		return err == nil, ignoreStatus(err, http.StatusNotFound, http.StatusConflict)
	})
	services, err := e.awaitPropagation(ctx, pods)
	if err != nil {
		return nil, errors.Join(withdrawErr, err)
	}
	errs := withdrawErr
	for _, p := range pods {
		var now pod
		err := e.pods.GetJSON(ctx, p.path(), &now)
		switch {
		case err != nil:
		case len(services.dependents(p)) > 0: // another node is being drained too
		case now.isReady():
			reverted = append(reverted, now)
		case !services.isServing(p):
			err = e.pods.evict(ctx, p, metav1.NewRVDeletionPrecondition(now.ResourceVersion))
		}
		errs = errors.Join(errs, ignoreBlockedEviction(err))
	}
	return reverted, errs
}

// awaitPropagation waits briefly until no Service lists the pods as serving, and then for the propagation delay. It
// returns the backends from before that delay.
func (e evictor) awaitPropagation(ctx context.Context, pods []pod) (services backends, err error) {
	if len(pods) == 0 {
		return nil, nil
	}
	for range endpointPolls {
		if err := process.Sleep(ctx, e.delay/endpointPolls); err != nil {
			return nil, err
		}
		if services, err = e.backends(ctx, pods); err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(pods, services.isServing) {
			break
		}
	}
	return services, process.Sleep(ctx, e.delay)
}

// filterPods returns the pods for which keep returns true, and all its errors.
func filterPods(pods []pod, keep func(pod) (bool, error)) (kept []pod, errs error) {
	for _, p := range pods {
		ok, err := keep(p)
		errs = errors.Join(errs, err)
		if ok {
			kept = append(kept, p)
		}
	}
	return kept, errs
}
