package manifest

import (
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

func TestNeedsRepair_IgnoresLabelThatHelmOverwrites(t *testing.T) {
	service := func(manager, app string) object {
		o := &unstructured.Unstructured{Object: map[string]any{"apiVersion": "v1", "kind": "Service"}}
		o.SetLabels(map[string]string{managedByLabel: manager, "app": app})
		return o
	}
	require.False(t, needsRepair(service("kustomize", "till"), service("Helm", "till")))
	require.True(t, needsRepair(service("kustomize", "till"), service("Helm", "edited")))
}
