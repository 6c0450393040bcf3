package helm

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// Options control [Client.Apply].
type Options struct {
	// Cause is recorded as [Release.Cause]. It must be a valid label value.
	Cause string
	// SkipHooks and SkipCRDs leave out a chart's hooks and its crds directory, unless the release is new.
	SkipHooks, SkipCRDs bool
	// Timeout limits each hook.
	Timeout time.Duration
}

// maxSlowHooks is how many hooks of one run may each use all of [Options.Timeout].
const maxSlowHooks = 3

// The annotation that stops Helm from deleting an object.
const (
	resourcePolicy = "helm.sh/resource-policy"
	keepPolicy     = "keep"
)

// The annotations that name the release to which an object belongs.
const (
	ownerName      = "meta.helm.sh/release-name"
	ownerNamespace = "meta.helm.sh/release-namespace"
)

// keptKinds are never deleted, because data would be deleted with them.
var keptKinds = []string{"PersistentVolumeClaim", "PersistentVolume", "Namespace", kindCRD}

// Apply installs or upgrades a release, whatever state an earlier attempt has left. It waits for the chart's hooks, but
// not for its objects. The error is a [*ChartError] if the chart may have caused it.
func (c *Client) Apply(ctx context.Context, chart Chart, opts Options) error {
	s, err := c.open()
	if err != nil {
		return err
	}
	defer s.api.Close()
	if err := s.findHelm(ctx); err != nil {
		return err
	}
	return s.attribute(ctx, chart, s.apply(ctx, chart, opts))
}

func (s *session) apply(ctx context.Context, chart Chart, opts Options) error {
	h, err := s.history(ctx, chart.ID)
	if err != nil {
		return err
	}
	// This comes first, because the next steps delete the other evidence of an incomplete release.
	if err := s.invalidate(ctx, h); err != nil {
		return err
	}
	installed, err := s.objects(ctx, h.base)
	if err != nil {
		return err
	}
	if err := s.protectData(ctx, installed); err != nil {
		return err
	}
	for _, r := range h.abandoned {
		if err := s.discard(ctx, r, installed, chart); err != nil {
			return err
		}
	}
	isNew := h.base == nil
	if isNew || !opts.SkipCRDs {
		if err := s.prepare(ctx, chart); err != nil {
			return err
		}
	}
	f := chart.Fingerprint()
	timeout := renderTimeout + maxSlowHooks*opts.Timeout
	_, err = s.run(ctx, timeout, "upgrade", chart, "--install", "--create-namespace", "--skip-crds",
		"--reset-values",                          // otherwise empty values mean the previous ones
		"--server-side=true", "--force-conflicts", // otherwise one field that was edited by hand fails the upgrade
		fmt.Sprintf("--no-hooks=%t", opts.SkipHooks && !isNew), "--timeout", opts.Timeout.String(), "--history-max=5",
		"--labels", fmt.Sprintf("%s=%s,%s=%s,%s=%s", labelChart, f.Chart, labelValues, f.Values, labelCause, opts.Cause))
	return err
}

// discard deletes an abandoned revision. A pending one would block Helm (helm#8987), and a failed first one would turn
// the installation into an upgrade, with other hooks. Helm does not know the objects that only this revision has, so
// they are deleted too, unless next is about to apply the same again.
func (s *session) discard(ctx context.Context, r record, installed []object, next Chart) error {
	objects, err := s.objects(ctx, &r)
	if err != nil {
		return err
	}
	if err := s.protectData(ctx, objects); err != nil {
		return err
	}
	if r.fingerprint() != next.Fingerprint() {
		for _, o := range without(objects, installed) {
			if len(installed) == 0 && o.groupKind() == "Secret" {
				continue // a failed first installation may have initialised a volume with a generated password
			}
			if err := ignoreAbsent(s.prune(ctx, o, next.ID)); err != nil {
				return err
			}
		}
	}
	return ignoreAbsent(s.api.Delete(ctx, r.path(), string(r.Metadata.UID)))
}

// prune deletes an object that belongs to a release, unless it is marked to be kept.
func (s *session) prune(ctx context.Context, o object, owner ID) error {
	path, _, err := s.locate(ctx, o)
	if err != nil {
		return err
	}
	var live metav1.PartialObjectMetadata
	if err := s.api.GetJSON(ctx, path, &live); err != nil {
		return err
	}
	notes := live.Annotations
	isOwned := owner == ID{notes[ownerNamespace], notes[ownerName]}
	if !isOwned || notes[resourcePolicy] == keepPolicy || slices.Contains(keptKinds, o.groupKind()) {
		return nil
	}
	options := fmt.Sprintf(`{"preconditions":{"uid":%q},"propagationPolicy":"Background"}`, live.UID)
	_, err = s.api.Do(ctx, http.MethodDelete, path, []byte(options)) // by default, a Job's pods would be orphaned
	return err
}

// protectData makes sure that no data is lost if an upgrade deletes these objects.
func (s *session) protectData(ctx context.Context, objects []object) error {
	var namespaces []string
	for _, o := range objects {
		if !slices.Contains(namespaces, o.GetNamespace()) {
			namespaces = append(namespaces, o.GetNamespace())
		}
		if !slices.Contains(keptKinds, o.groupKind()) {
			continue
		}
		path, _, err := s.locate(ctx, o)
		if err == nil {
			err = s.patch(ctx, path, fmt.Sprintf(`{"metadata":{"annotations":{%q:%q}}}`, resourcePolicy, keepPolicy))
		}
		if ignoreAbsent(err) != nil {
			return err
		}
	}
	for _, namespace := range namespaces {
		if err := s.retainVolumes(ctx, namespace, objects); err != nil {
			return err
		}
	}
	return nil
}

// isCollectable reports whether Kubernetes itself may delete a claim when these objects change: with its owner, such as
// an operator's resource, or when its StatefulSet is scaled down. A claim that a pod owns is scratch space.
func isCollectable(claim metav1.ObjectMeta, objects []object) bool {
	if owners := claim.OwnerReferences; len(owners) > 0 {
		return owners[0].Kind != kindPod
	}
	if strings.Contains(claim.Annotations["helm.sh/hook"], "install") {
		return true // Helm deletes a hook's objects before it repeats a failed installation, whatever their annotations
	}
	return slices.ContainsFunc(objects, func(o object) bool {
		policy, _, _ := unstructured.NestedString(o.Object, "spec", "persistentVolumeClaimRetentionPolicy", "whenScaled")
		return policy == "Delete" && strings.Contains(claim.Name, "-"+o.GetName()+"-") // TEMPLATE-SET-ORDINAL
	})
}

// retainVolumes sets the reclaim policy Retain on the volumes of a namespace's collectable claims.
func (s *session) retainVolumes(ctx context.Context, namespace string, objects []object) error {
	type claim struct { // without the status, whose quantities a kubelet can write
		Metadata metav1.ObjectMeta
		Spec     struct{ VolumeName string }
	}
	claims, err := list[claim](ctx, s, "/api/v1/namespaces/"+namespace+"/persistentvolumeclaims", "", wholeObjects)
	if err != nil {
		return err
	}
	for _, c := range claims {
		if c.Spec.VolumeName == "" || !isCollectable(c.Metadata, objects) {
			continue
		}
		const retain = `{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}`
		if err := s.patch(ctx, "/api/v1/persistentvolumes/"+c.Spec.VolumeName, retain); err != nil {
			return err
		}
	}
	return nil
}

// prepare does what Helm leaves undone before an installation or an upgrade.
func (s *session) prepare(ctx context.Context, chart Chart) error {
	all, err := s.render(ctx, chart, "--include-crds")
	if err != nil {
		return err
	}
	if err := s.adoptNamespaces(ctx, chart.ID, all); err != nil {
		return err
	}
	return s.applyCRDs(ctx, chart, all)
}

// adoptNamespaces gives a release the Namespaces among its objects that exist already, as they do if an earlier chart is
// installed in them. Helm refuses objects of another owner. Other kinds are not adopted, because a rollback would delete
// them.
func (s *session) adoptNamespaces(ctx context.Context, owner ID, objects []object) error {
	patch := fmt.Sprintf(`{"metadata":{"labels":{"app.kubernetes.io/managed-by":"Helm"},"annotations":{%q:%q,%q:%q}}}`,
		ownerName, owner.Name, ownerNamespace, owner.Namespace)
	for _, o := range objects {
		if o.groupKind() != "Namespace" {
			continue
		}
		if err := s.patch(ctx, "/api/v1/namespaces/"+url.PathEscape(o.GetName()), patch); ignoreAbsent(err) != nil {
			return err
		}
	}
	return nil
}

// applyCRDs applies the crds directories of a chart and its enabled subcharts. Helm never upgrades them.
// all holds the chart's objects, including those CRDs.
func (s *session) applyCRDs(ctx context.Context, chart Chart, all []object) error {
	if !slices.ContainsFunc(all, func(o object) bool { return o.groupKind() == kindCRD }) {
		return nil
	}
	templated, err := s.render(ctx, chart)
	if err != nil {
		return err
	}
	var paths []string
	for _, o := range without(all, templated) {
		if o.groupKind() != kindCRD {
			continue
		}
		o.SetNamespace("")
		path := "/apis/" + o.GetAPIVersion() + "/customresourcedefinitions/" + o.GetName()
		body, err := json.Marshal(o.Object)
		if err == nil {
			err = s.api.Apply(ctx, path, body)
		}
		if kubeapi.IsStatus(err, http.StatusUnprocessableEntity) && strings.Contains(err.Error(), "status.storedVersions") {
			continue // a later chart has stored objects in a version that this one lacks
		}
		if err != nil {
			return err
		}
		paths = append(paths, path)
	}
	return s.awaitEstablished(ctx, paths)
}

// awaitEstablished waits until the API server serves the CRDs, for up to 30 seconds. Helm reports those that are late.
func (s *session) awaitEstablished(ctx context.Context, paths []string) error {
	const interval, attempts = 250 * time.Millisecond, 120
	for attempt := 0; len(paths) > 0 && attempt < attempts; {
		var crd liveObject
		if err := s.api.GetJSON(ctx, paths[0], &crd); err != nil {
			return err
		}
		if crd.notReadyReason(kindCRD) == "" {
			paths = paths[1:]
			continue
		}
		attempt++
		if err := process.Sleep(ctx, interval); err != nil {
			return err
		}
	}
	return nil
}
