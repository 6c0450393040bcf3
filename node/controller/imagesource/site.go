package imagesource

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles/rollout"
)

// siteObject is a Site as the API server returns it.
type siteObject struct {
	Metadata metav1.ObjectMeta `json:"metadata"`
	Spec     siteSpec          `json:"spec"`
	Status   siteStatus        `json:"status"`
}

// siteSpec is the desired state.
type siteSpec struct {
	Image  string `json:"image"`
	Paused bool   `json:"paused"`
}

// siteStatus is the observed state. No field is omitted, because a merge patch leaves omitted fields unchanged.
type siteStatus struct {
	ObservedGeneration int64           `json:"observedGeneration"`
	Version            string          `json:"version"`
	Nodes              []nodeStatus    `json:"nodes"`
	Conditions         []kubeCondition `json:"conditions"`
}

type nodeStatus struct {
	Name    string       `json:"name"`
	Version string       `json:"version"` // of the image that it runs
	Step    rollout.Step `json:"step"`
	Reason  string       `json:"reason"`
}

// kubeCondition is a metav1.Condition with its time as text, because the CRD admits formats that metav1.Time rejects.
type kubeCondition struct {
	Type               string `json:"type"`
	Status             string `json:"status"`
	Reason             string `json:"reason"`
	Message            string `json:"message"`
	ObservedGeneration int64  `json:"observedGeneration"`
	LastTransitionTime string `json:"lastTransitionTime"`
}

// revision identifies one version of a Site's spec. The ledger stores the last applied revision.
type revision struct {
	uid        string
	generation int64
	specHash   string // detects a change of the image
}

func (o siteObject) revision() revision {
	sum := sha256.Sum256([]byte(o.Spec.Image))
	return revision{string(o.Metadata.UID), o.Metadata.Generation, hex.EncodeToString(sum[:4])}
}

func (r revision) String() string { return fmt.Sprintf("%s/%d/%s", r.uid, r.generation, r.specHash) }

// parseRevision returns the zero revision for "", which means that none was applied.
func parseRevision(text string) (r revision) {
	parts := strings.Split(text, "/")
	if len(parts) != 3 {
		return r
	}
	r.uid, r.specHash = parts[0], parts[2]
	r.generation, _ = strconv.ParseInt(parts[1], 10, 64) // Muster wrote the value
	return r
}

// insteadOfAnnotation lets a user confirm a Site object that would otherwise be ignored as possibly restored from a
// backup. Its value must be the last applied revision, which no earlier backup can contain.
const insteadOfAnnotation = apiGroup + "/instead-of"

// untrustedReason returns why a Site object is ignored, or the zero condition if its spec may be applied.
func (o siteObject) untrustedReason(applied revision) condition.Condition {
	confirmation := insteadOfAnnotation + "=" + applied.String()
	switch now := o.revision(); {
	case applied == revision{}, o.Metadata.Annotations[insteadOfAnnotation] == applied.String():
	case now.uid != applied.uid:
		return condition.SiteResourceReplaced.New("annotation", confirmation)
	case now.generation < applied.generation:
		return condition.SiteResourceRestored.New("generation", applied.generation, "annotation", confirmation)
	}
	return condition.Condition{}
}

// Reasons of conditions.
const (
	reasonUnconfirmed = "Unconfirmed"
	reasonUnavailable = "ImageUnavailable"
)

// buildStatus returns the status for the site's rollout. problem is why the image could not be applied so far.
func (o siteObject) buildStatus(site rollout.Input, applied revision, problem condition.Condition) siteStatus {
	report := rollout.Status(site)
	status := siteStatus{
		ObservedGeneration: o.Metadata.Generation, Version: site.State.Target.Version, Nodes: []nodeStatus{},
	}
	for i, at := range report.Machines {
		m := site.Machines[i]
		reason := at.Conditions.Explain(site.Name).Paragraph()
		status.Nodes = append(status.Nodes, nodeStatus{m.Name, m.Running.Version, at.Step, reason})
	}
	ready, reconciling, stalled := "False", "False", "False"
	reason := strings.ToUpper(string(report.Phase[:1])) + string(report.Phase[1:])
	message := report.Conditions.Explain(site.Name).Paragraph()
	switch untrusted := o.untrustedReason(applied); {
	case !untrusted.IsZero():
		stalled, reason, message = "True", reasonUnconfirmed, untrusted.String()
	case rollout.IsFinalFailure(problem):
		stalled, reason, message = "True", reasonUnavailable, problem.Report(site.Name).Text()
	case !problem.IsZero():
		reconciling, reason, message = "True", reasonUnavailable, problem.String()
	case o.revision() != applied:
		reconciling, reason, message = "True", "Checking", "the coordinator is fetching and verifying the image"
	case report.Phase == rollout.PhaseDone:
		ready = "True"
	case report.Phase == rollout.PhaseHalted:
		stalled = "True"
	case report.Phase != rollout.PhasePaused:
		reconciling = "True"
	}
	for _, c := range []struct{ kind, is string }{{"Ready", ready}, {"Reconciling", reconciling}, {"Stalled", stalled}} {
		status.Conditions = append(status.Conditions, kubeCondition{
			Type: c.kind, Status: c.is, Reason: reason, Message: message, ObservedGeneration: o.Metadata.Generation,
			LastTransitionTime: o.Status.transitionTime(c.kind, c.is, site.Now),
		})
	}
	return status
}

// transitionTime returns when a condition changed to value.
func (s siteStatus) transitionTime(kind, value string, now time.Time) string {
	for _, c := range s.Conditions {
		if c.Type == kind && c.Status == value {
			return c.LastTransitionTime
		}
	}
	return now.UTC().Format(time.RFC3339)
}
