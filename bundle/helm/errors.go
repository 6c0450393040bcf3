package helm

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/muster-edge/muster/internal/redact"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/upstream"
)

// ChartError is a failure that a chart or its values may have caused. It is not returned while the API server is down.
type ChartError struct {
	Chart string
	Kind  FailureKind
	// Message is Helm's or the API server's explanation, without the site's values.
	Message string
}

func (e *ChartError) Error() string { return "chart " + e.Chart + ": " + e.Message }

// FailureKind says what another attempt can achieve.
type FailureKind int

// The kinds of failure.
const (
	// Unclassified failures may or may not repeat.
	Unclassified FailureKind = iota
	// Pending failures end when something else has finished: an add-on's installation, a webhook's start or a hook.
	Pending
	// Definite failures repeat, or must not be risked twice.
	Definite
	// NeedsReplace, NeedsAdopt and NeedsClientSideApply are definite, unless that field of the [Chart] is set.
	NeedsReplace
	NeedsAdopt
	NeedsClientSideApply
)

// IsDefinite reports whether another attempt is pointless.
func (k FailureKind) IsDefinite() bool { return k >= Definite }

// errHelmFailed is wrapped if Helm ran, and reported an error.
var errHelmFailed = errors.New("helm")

// classifiedError is a chart's failure whose kind is known from the state of the cluster.
type classifiedError struct {
	error

	kind FailureKind
}

func failuref(kind FailureKind, format string, args ...any) error {
	return classifiedError{fmt.Errorf(format, args...), kind}
}

// attribute converts an error of Helm, or a request that the API server refused, to a [*ChartError]. An outage of the
// API server causes the same errors, and is not attributed to the chart.
func (s *session) attribute(ctx context.Context, chart Chart, err error) error {
	_, isRefused := errors.AsType[*kubeapi.StatusError](err)
	classified, isClassified := errors.AsType[classifiedError](err)
	if !isRefused && !isClassified && !errors.Is(err, errHelmFailed) {
		return err
	}
	if _, down := s.api.Get(ctx, "/readyz"); down != nil {
		return fmt.Errorf("the API server is not ready: %w", down)
	}
	message := strings.TrimPrefix(err.Error(), errHelmFailed.Error()+": ")
	if !isClassified {
		classified.kind = classify(message)
	}
	message = shorten(redact.Values(message, chart.secrets()))
	return &ChartError{Chart: chart.Name, Kind: classified.kind, Message: message}
}

// Helm has only text for its errors. If a wording changes, a failure becomes [Unclassified] and is retried a few times.
// Source: pkg/action/validate.go and pkg/kube/client.go in Helm 4.3, and the API server's validation.
var (
	missingKind = regexp.MustCompile(`no matches for kind "\w+" in version "([^"/]+)/`)
	// serverSideOnly matches what client-side apply accepts: duplicate keys, unknown fields, and a new strategy that
	// conflicts with the defaults of the old one.
	serverSideOnly = regexp.MustCompile(
		`failed to create typed patch object|rollingUpdate: Forbidden: may not be specified`)
	// noise is what would push the cause out of a condition: mainly the whole value of a field that is invalid.
	noise = regexp.MustCompile(`Invalid value: [\w.&*\[\]]*[{\[].*?[}\]]: ` +
		`|server-side apply failed for object \S+ \S+ \S+ |: invalid ownership metadata;.*`)
)

func classify(message string) FailureKind {
	switch missing := missingKind.FindStringSubmatch(message); {
	case missing != nil && slices.Contains(upstream.AddonAPIGroups, missing[1]), kubeapi.IsWebhookFailure(message):
		return Pending
	case strings.Contains(message, "cannot be imported into the current release"):
		return NeedsAdopt
	case serverSideOnly.MatchString(message):
		return NeedsClientSideApply
	case strings.Contains(message, "already allocated"): // by a Service that may be on its way out
		return Unclassified
	case strings.Contains(message, `" is invalid: `):
		return Definite
	}
	return Unclassified
}

func shorten(message string) string { return noise.ReplaceAllString(message, "") }
