package helm

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Muster's labels on a release record.
const (
	labelChart  = "muster/chart"
	labelValues = "muster/values"
	labelCause  = "muster/cause"
	// invalidated replaces labelChart's value when the release's objects may differ from the record.
	invalidated = "invalidated"
)

// Two of the statuses of a release record.
const (
	statusDeployed   = "deployed"
	statusSuperseded = "superseded"
)

// Release is the state of a Helm release. The zero value is a release that was never installed.
type Release struct {
	// Fingerprint is what the last successful installation or upgrade was made from. It is zero if there was none, or if
	// Muster did not perform it.
	Fingerprint Fingerprint
	// Cause is the [Options.Cause] of that operation.
	Cause string
	// Complete means that no operation has failed or been interrupted since.
	Complete bool
}

// Matches reports whether the release is completely installed from this chart and its values.
func (r Release) Matches(c Chart) bool { return r.Complete && r.Fingerprint == c.Fingerprint() }

// record is the Secret in which Helm stores one revision of a release (pkg/storage/driver/secrets.go in helm/helm).
type record struct{ Metadata metav1.ObjectMeta }

func (r record) status() string { return r.Metadata.Labels["status"] }

func (r record) revision() int {
	n, _ := strconv.Atoi(r.Metadata.Labels["version"])
	return n
}

func (r record) path() string {
	return "/api/v1/namespaces/" + r.Metadata.Namespace + "/secrets/" + r.Metadata.Name
}

func (r record) fingerprint() Fingerprint {
	return Fingerprint{Chart: r.Metadata.Labels[labelChart], Values: r.Metadata.Labels[labelValues]}
}

// history holds the records of a release that matter for its next upgrade.
type history struct {
	// base is the latest revision that succeeded, or nil. Helm compares an upgrade with it.
	base *record
	// abandoned are the revisions that failed or were interrupted, and those that a Helm process completed after another
	// had overtaken it. Their objects may exist.
	abandoned []record
}

// histories returns the history of every release whose records match a label selector.
func (s *session) histories(ctx context.Context, path, selector string) (map[ID]history, error) {
	records, err := list[record](ctx, s, path, selector, onlyMetadata)
	if err != nil {
		return nil, fmt.Errorf("list Helm releases: %w", err)
	}
	slices.SortFunc(records, func(a, b record) int { return cmp.Compare(b.revision(), a.revision()) })
	all := map[ID]history{}
	for _, r := range records {
		id := ID{r.Metadata.Namespace, r.Metadata.Labels["name"]}
		h := all[id]
		switch succeeded := r.status() == statusDeployed || r.status() == statusSuperseded; {
		case succeeded && h.base == nil:
			h.base = &r
		case r.status() != statusSuperseded:
			h.abandoned = append(h.abandoned, r)
		}
		all[id] = h
	}
	return all, nil
}

func (s *session) history(ctx context.Context, id ID) (history, error) {
	all, err := s.histories(ctx, "/api/v1/namespaces/"+id.Namespace+"/secrets", "owner=helm,name="+id.Name)
	return all[id], err
}

// Releases returns the releases that Muster has installed or tried to install. It makes one request.
func (c *Client) Releases(ctx context.Context) (map[ID]Release, error) {
	s, err := c.open()
	if err != nil {
		return nil, err
	}
	defer s.api.Close()
	histories, err := s.histories(ctx, "/api/v1/secrets", "owner=helm,"+labelChart)
	releases := map[ID]Release{}
	for id, h := range histories {
		var r Release
		if h.base != nil {
			r.Fingerprint, r.Cause = h.base.fingerprint(), h.base.Metadata.Labels[labelCause]
			r.Complete = h.base.status() == statusDeployed && len(h.abandoned) == 0
		}
		releases[id] = r
	}
	return releases, err
}

// Invalidate records that a release's objects may differ from its record, so that it matches no chart.
func (c *Client) Invalidate(ctx context.Context, id ID) error {
	s, err := c.open()
	if err != nil {
		return err
	}
	defer s.api.Close()
	h, err := s.history(ctx, id)
	if err != nil {
		return err
	}
	return s.invalidate(ctx, h)
}

func (s *session) invalidate(ctx context.Context, h history) error {
	if h.base == nil {
		return nil
	}
	return s.patch(ctx, h.base.path(), fmt.Sprintf(`{"metadata":{"labels":{%q:%q}}}`, labelChart, invalidated))
}

// objects returns the objects of a revision, without its hooks. r may be nil.
func (s *session) objects(ctx context.Context, r *record) ([]object, error) {
	if r == nil {
		return nil, nil
	}
	var secret corev1.Secret
	if err := s.api.GetJSON(ctx, r.path(), &secret); err != nil {
		return nil, err
	}
	objects, err := decodeRecord(secret.Data["release"], r.Metadata.Namespace)
	if err != nil {
		return nil, fmt.Errorf("read Helm's record %s: %w", r.Metadata.Name, err)
	}
	return objects, nil
}

// maxRecordSize limits a decompressed record, in bytes. Kubernetes limits the compressed one to 1 MiB.
const maxRecordSize = 64 << 20

// decodeRecord returns the objects in a record's payload, which is JSON, compressed and then encoded in base64.
func decodeRecord(payload []byte, namespace string) ([]object, error) {
	text, err := gzip.NewReader(base64.NewDecoder(base64.StdEncoding, bytes.NewReader(payload)))
	if err != nil {
		return nil, err
	}
	var release struct{ Manifest string }
	if err := json.NewDecoder(io.LimitReader(text, maxRecordSize)).Decode(&release); err != nil {
		return nil, err
	}
	return parseManifest([]byte(release.Manifest), namespace)
}
