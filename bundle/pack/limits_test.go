package pack

import (
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func crd(kind string) string {
	return fmt.Sprintf(`{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: %s},
  spec: {group: a.example, names: {kind: %[1]s}, versions: [{name: v1, served: true}]}}`+"\n", kind)
}

// noise returns size bytes that do not compress, in base64.
func noise(size int) string {
	data := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	return base64.StdEncoding.EncodeToString(data)
}

func TestNewPlan_ChecksWhatASiteEnforces(t *testing.T) {
	object := func(api, kind, metadata, rest string) string {
		return fmt.Sprintf("---\n{apiVersion: %s, kind: %s, metadata: {name: x, %s}, %s}\n", api, kind, metadata, rest)
	}
	till, service := object("a.example/v1", "Till", "", ""), object("v1", "Service", "", "")
	hook := "annotations: {helm.sh/hook: post-install}"
	zeros := func(size int) string {
		return "data: {a: " + base64.StdEncoding.EncodeToString(make([]byte, size)) + "}"
	}
	for name, c := range map[string]struct{ first, second, failure, warning string }{
		"K3s's add-on":        {first: object("traefik.io/v1alpha1", "Middleware", "", "")},
		"earlier CRD":         {first: crd("Till"), second: till},
		"later CRD":           {first: till, second: crd("Till"), failure: "List that chart first"},
		"templated CRD":       {first: crd("Till") + till, failure: "own templates"},
		"templated CRD, hook": {first: crd("Till") + object("a.example/v1", "Till", hook, "")},
		"unknown kind":        {first: till + till, warning: "Till/x"},
		"removed version":     {first: object("batch/v1beta1", "CronJob", "", ""), warning: "batch/v1beta1"},
		"shared object":       {first: service, second: service, failure: "Service/x is also in chart a"},
		"other namespace":     {first: service, second: object("v1", "Service", "namespace: other", "")},
		"shared Namespace":    {first: object("v1", "Namespace", "", ""), second: object("v1", "Namespace", "", "")},
		"numeric label":       {first: object("v1", "Service", "labels: {v: 1.0}", ""), failure: "must be strings"},
		"invalid label":       {first: object("v1", "Service", "labels: {v: 1+2}", ""), failure: "metadata.labels"},
		"NodePort, no probe":  {first: object("v1", "Service", "", "spec: {type: NodePort}"), warning: "If Service/x serves"},
		"Ingress, no probe":   {first: object("networking.k8s.io/v1", "Ingress", "", ""), warning: "If Ingress/x serves"},
		"probe elsewhere": {
			first:  object("networking.k8s.io/v1", "Ingress", "", ""),
			second: object("v1", "Service", "annotations: {muster/probe: /healthz}", ""),
		},
		"large annotation": {
			first: object("v1", "Service", "annotations: {a: "+noise(200<<10)+"}", ""), failure: "metadata.annotations",
		},
		"full Secret":     {first: object("v1", "Secret", "", zeros(maxDataSize))},
		"large Secret":    {first: object("v1", "Secret", "", zeros(maxDataSize+1)), failure: "Secret/x: it has"},
		"large ConfigMap": {first: object("v1", "ConfigMap", "", zeros(800<<10)), failure: "ConfigMap/x: it has"},
		"large release":   {first: object("v1", "Secret", "", "data: {a: "+noise(400<<10)+"}"), failure: "Split"},
	} {
		t.Run(name, func(t *testing.T) {
			var warnings []string
			_, err := newPlan(t, writeFiles(t, map[string]string{
				"a.tgz": chartOf(t, "1.0.0", c.first), "b.tgz": chartOf(t, "1.0.0", c.second),
				"bundle.yaml": "charts: [{name: a, namespace: x, chart: a.tgz}, " +
					"{name: b, namespace: x, chart: b.tgz, adopt: true}]",
			}), &fakeHelm{}, &warnings)
			if c.failure != "" {
				require.ErrorIs(t, err, ErrSpec)
				require.ErrorContains(t, err, c.failure)
				return
			}
			require.NoError(t, err)
			if c.warning == "" {
				assert.Empty(t, warnings)
			} else if assert.Len(t, warnings, 1) {
				assert.Contains(t, warnings[0], c.warning)
			}
		})
	}
}
