package helm

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestClassify_TellsWhetherWaitingCanHelp(t *testing.T) {
	for message, want := range map[string]FailureKind{
		`no matches for kind "Middleware" in version "traefik.io/v1alpha1"`:            Pending,
		`no matches for kind "Till" in version "shop.example/v1"`:                      Unclassified,
		`Internal error occurred: failed calling webhook "webhook.cert-manager.io"`:    Pending,
		`ConfigMap "app" exists and cannot be imported into the current release`:       NeedsAdopt,
		`failed to create typed patch object: duplicate entries for key [name="HOME"]`: NeedsClientSideApply,
		`Service "web" is invalid: spec.ports[0].port: Invalid value: 0`:               Definite,
		`Service "web" is invalid: nodePort: provided port is already allocated`:       Unclassified,
		`etcdserver: leader changed`:                                                   Unclassified,
	} {
		require.Equal(t, want, classify(message), message)
	}
}

func TestShorten_KeepsTheCause(t *testing.T) {
	for _, value := range []string{`{"spec":{"containers":[{"name":"a"}]}}`, `core.PodTemplateSpec{Spec:core.PodSpec{}}`} {
		require.Equal(t, `Job.batch "seed" is invalid: spec.template: field is immutable`,
			shorten(`server-side apply failed for object shop/seed batch/v1, Kind=Job: `+
				`Job.batch "seed" is invalid: spec.template: Invalid value: `+value+`: field is immutable`))
	}
}
