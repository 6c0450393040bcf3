package manifest

import (
	"bytes"
	"compress/gzip"
	"testing"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/yaml"
)

// The effects on a cluster are tested with the real Helm, in TestLongManifest_KeepsItsGuarantees.

func parse(t *testing.T, text string) object {
	t.Helper()
	o := &unstructured.Unstructured{}
	require.NoError(t, yaml.Unmarshal([]byte(text), &o.Object))
	return o
}

func TestStamp_ChangesOnlyWithTheKeysThatPodsUse(t *testing.T) {
	for spec, wantsRestart := range map[string]bool{
		"containers: [{envFrom: [{secretRef: {name: s}}]}]":                         true,
		"initContainers: [{env: [{valueFrom: {secretKeyRef: {name: s, key: a}}}]}]": true,
		"containers: [{env: [{valueFrom: {secretKeyRef: {name: s, key: b}}}]}]":     false,
		"volumes: [{secret: {secretName: s}}]":                                      true,
		"volumes: [{secret: {secretName: s, items: [{key: b}]}}]":                   false,
		"volumes: [{projected: {sources: [{secret: {name: s}}]}}]":                  true,
		"imagePullSecrets: [{name: s}]":                                             false,
	} {
		var live object
		stampWith := func(value string) string {
			secret := parse(t, "{apiVersion: v1, kind: Secret, metadata: {name: s}, stringData: {b: same, a: "+value+"}}")
			tag(secret, live)
			live = secret
			o := parse(t, "{apiVersion: apps/v1, kind: Deployment, spec: {template: {metadata: null, spec: {"+spec+"}}}}")
			require.NoError(t, new(session).stamp(t.Context(), o, map[string]object{nameOf(secret): secret}))
			return stampOf(o)
		}
		first := stampWith("old")
		require.Equal(t, first, stampWith("old"), spec)
		require.Equal(t, wantsRestart, stampWith("new") != first, spec)
		require.Equal(t, wantsRestart, stampWith("old") != first, "%s: a stamp must not follow from the value", spec)
	}
}

func TestCreates_FindsTheClaimsOfAStatefulSet(t *testing.T) {
	set := parse(t, `{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db},
  spec: {volumeClaimTemplates: [{metadata: {name: data}}]}}`)
	for name, want := range map[string]bool{"data-db-0": true, "data-db-12": true, "data-other-db-0": false, "db": false} {
		require.Equal(t, want, creates(set, metav1.ObjectMeta{Name: name}), name)
	}
}

func FuzzDecodeCopy(f *testing.F) {
	f.Add([]byte(`[{"kind":"Secret"},null]`))
	f.Fuzz(func(t *testing.T, text []byte) {
		var packed bytes.Buffer
		w := gzip.NewWriter(&packed)
		_, err := w.Write(text)
		require.NoError(t, err)
		require.NoError(t, w.Close())
		objects, _ := decodeCopy(packed.Bytes())
		for _, o := range objects {
			hookEvents(o)
		}
		_, isValid := decodeCopy(packed.Bytes()[:packed.Len()-1])
		require.False(t, isValid)
	})
}
