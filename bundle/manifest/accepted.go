package manifest

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/muster-edge/muster/bundle/helm"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// A chart can render differently each time, through random functions and lookups, and Helm's history is pruned. So each
// accepted manifest is copied to a Secret.
const (
	copiesPath = "/api/v1/namespaces/kube-system/secrets"

	labelNamespace = "muster/release-namespace"
	labelRelease   = "muster/release"
	labelTrial     = "muster/trial"

	keyFingerprint = "fingerprint"
	keyObjects     = "objects"

	// maxCopySize limits a decompressed copy, in bytes.
	maxCopySize = 64 << 20
)

// Accept records the objects and the claims of a release that has passed a trial. Of the earlier trials' manifests, it
// deletes those that are not in keep.
func (c *Client) Accept(ctx context.Context, chart helm.Chart, trial uint64, keep ...uint64) error {
	s, err := c.open()
	if err != nil {
		return err
	}
	defer s.api.Close()
	objects, err := c.Objects(ctx, chart.ID)
	if err != nil {
		return err
	}
	if err := s.recordClaims(ctx, objects); err != nil {
		return err
	}
	hooks, err := s.hookInputs(ctx, objects)
	if err != nil {
		return err
	}
	if err := s.save(ctx, chart, trial, slices.Concat(objects, hooks)); err != nil {
		return err
	}
	copies, err := s.copies(ctx, chart.ID)
	for _, old := range copies {
		if n := trialOf(old); n != trial && !slices.Contains(keep, n) {
			err = errors.Join(err, kubeapi.IgnoreAbsent(s.api.Delete(ctx, copiesPath+"/"+old.Name, string(old.UID))))
		}
	}
	return err
}

// hookInputs returns the inputs of the workloads that are hooks, as they must be if a migration uses them too.
func (s *session) hookInputs(ctx context.Context, objects []object) (hooks []object, _ error) {
	for _, o := range objects {
		for _, ref := range referencesOf(o) {
			live, _, err := s.get(ctx, ref.input)
			if err != nil {
				return nil, err
			}
			isSame := func(hook object) bool { return nameOf(hook) == nameOf(live) }
			if hookEvents(live) != "" && !slices.ContainsFunc(hooks, isSame) {
				ref.input.SetAnnotations(live.GetAnnotations())
				ref.input.SetLabels(live.GetLabels())
				live.Object["metadata"] = ref.input.Object["metadata"]
				hooks = append(hooks, live)
			}
		}
	}
	return hooks, nil
}

func (s *session) save(ctx context.Context, chart helm.Chart, trial uint64, objects []object) error {
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	if err := errors.Join(json.NewEncoder(w).Encode(objects), w.Close()); err != nil {
		return err
	}
	name := fmt.Sprintf("muster-manifest.%s.%s.%d", chart.Namespace, chart.Name, trial)
	return s.put(ctx, copiesPath, name, corev1.Secret{
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{
			labelNamespace: chart.Namespace, labelRelease: chart.Name, labelTrial: fmt.Sprint(trial),
		}},
		Data: map[string][]byte{keyFingerprint: fingerprintOf(chart), keyObjects: packed.Bytes()},
	})
}

func fingerprintOf(chart helm.Chart) []byte {
	f := chart.Fingerprint()
	return []byte(f.Chart + " " + f.Values)
}

func trialOf(secret corev1.Secret) uint64 {
	n, _ := strconv.ParseUint(secret.Labels[labelTrial], 10, 64)
	return n
}

// copies returns a release's accepted manifests, the newest first.
func (s *session) copies(ctx context.Context, id helm.ID) ([]corev1.Secret, error) {
	selector := labelNamespace + "=" + id.Namespace + "," + labelRelease + "=" + id.Name
	all, err := kubeapi.List[corev1.Secret](ctx, s.api, copiesPath, selector, kubeapi.WholeObjects)
	slices.SortFunc(all, func(a, b corev1.Secret) int { return cmp.Compare(trialOf(b), trialOf(a)) })
	return all, err
}

// recall returns the objects with which a chart and its values were accepted, or nil if the cluster has no copy. It
// restores those that are hooks itself, because a rollback runs none.
func (s *session) recall(ctx context.Context, chart helm.Chart) (objects []object, _ error) {
	copies, err := s.copies(ctx, chart.ID)
	i := slices.IndexFunc(copies, func(c corev1.Secret) bool { return bytes.Equal(c.Data[keyFingerprint], fingerprintOf(chart)) })
	if i < 0 {
		return nil, err
	}
	all, isValid := decodeCopy(copies[i].Data[keyObjects])
	if !isValid {
		s.log.Warn("the accepted manifest is damaged, so the chart is rendered again", "release", chart.ID.String())
	}
	for _, o := range all {
		if hookEvents(o) == "" {
			objects = append(objects, o)
		} else if err := s.repair(ctx, chart, o); err != nil {
			return nil, err
		}
	}
	return objects, nil
}

func decodeCopy(packed []byte) (objects []object, isValid bool) {
	r, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return nil, false
	}
	var all []map[string]any
	if text, err := io.ReadAll(io.LimitReader(r, maxCopySize)); err != nil || json.Unmarshal(text, &all) != nil {
		return nil, false
	}
	for _, fields := range all {
		objects = append(objects, &unstructured.Unstructured{Object: fields})
	}
	return objects, true
}
