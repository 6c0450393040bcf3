package helm

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/workloads"
)

// Muster's labels on a release record.
const (
	labelChart  = "muster/chart"
	labelValues = "muster/values"
	labelCause  = "muster/cause"

	labelFirstTrial = "muster/first-trial"
	labelLastTrial  = "muster/last-trial"

	// labelPreHooks names the cause whose pre-upgrade hooks have run, once objects that they may need are replaced.
	labelPreHooks = "muster/pre-hooks"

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
	// FirstTrial is the [Options.Trial] of the installation, and LastTrial that of the last operation. Both count those
	// that failed.
	FirstTrial, LastTrial uint64
	// Changed is when the last operation began.
	Changed time.Time
}

// Matches reports whether the release is completely installed from this chart and its values.
func (r Release) Matches(c Chart) bool { return r.Complete && r.Fingerprint == c.Fingerprint() }

// record is the Secret in which Helm stores one revision of a release (pkg/storage/driver/secrets.go in helm/helm).
type record struct{ Metadata metav1.ObjectMeta }

func (r record) status() string { return r.Metadata.Labels["status"] }

// number returns the value of a numeric label, or 0.
func (r record) number(label string) uint64 {
	n, _ := strconv.ParseUint(r.Metadata.Labels[label], 10, 64)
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
	records, err := kubeapi.List[record](ctx, s.api, path, selector, kubeapi.OnlyMetadata)
	if err != nil {
		return nil, fmt.Errorf("list Helm releases: %w", err)
	}
	slices.SortFunc(records, func(a, b record) int { return cmp.Compare(b.number("version"), a.number("version")) })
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

func (id ID) recordsPath() string { return kubeapi.CollectionPath("/api/v1", id.Namespace, "secrets") }

func (id ID) recordsSelector() string { return "owner=helm,name=" + id.Name }

func (s *session) history(ctx context.Context, id ID) (history, error) {
	all, err := s.histories(ctx, id.recordsPath(), id.recordsSelector())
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
		latest := h.base
		if len(h.abandoned) > 0 {
			latest = &h.abandoned[0]
		}
		r := Release{
			FirstTrial: latest.number(labelFirstTrial), LastTrial: latest.number(labelLastTrial),
			Changed: latest.Metadata.CreationTimestamp.Time,
		}
		if h.base != nil {
			r.Fingerprint = h.base.fingerprint()
			r.Cause = h.base.Metadata.Labels[labelCause]
			r.Complete = h.base.status() == statusDeployed && len(h.abandoned) == 0
		}
		releases[id] = r
	}
	return releases, err
}

// Objects returns the manifest of a release's last successful revision, without hooks.
func (c *Client) Objects(ctx context.Context, id ID) ([]*unstructured.Unstructured, error) {
	s, err := c.open()
	if err != nil {
		return nil, err
	}
	defer s.api.Close()
	h, err := s.history(ctx, id)
	if err != nil {
		return nil, err
	}
	base, err := s.revision(ctx, h.base)
	return exported(base.objects), err
}

// Observe returns the state of the objects of a chart's release, as of its last successful revision. See
// [workloads.Observe].
func (c *Client) Observe(ctx context.Context, chart Chart) ([]workloads.Object, error) {
	s, err := c.open()
	if err != nil {
		return nil, err
	}
	defer s.api.Close()
	h, err := s.history(ctx, chart.ID)
	if err != nil {
		return nil, err
	}
	base, err := s.revision(ctx, h.base)
	if err != nil {
		return nil, err
	}
	return workloads.Observe(ctx, s.api, exported(base.objects), chart.secrets())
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
	return s.label(ctx, h.base, labelChart, invalidated)
}

func (s *session) label(ctx context.Context, r *record, key, value string) error {
	return s.patch(ctx, r.path(), fmt.Sprintf(`{"metadata":{"labels":{%q:%q}}}`, key, value))
}

// revision is the content of a record.
type revision struct {
	*record

	objects      []object // without hooks
	hooks        []startedHook
	isClientSide bool
	// fields is the whole payload.
	fields map[string]json.RawMessage
}

func (r revision) has(o object) bool {
	return slices.ContainsFunc(r.objects, func(own object) bool { return own.key() == o.key() })
}

// revision reads a record. It returns the zero value for nil.
func (s *session) revision(ctx context.Context, r *record) (revision, error) {
	if r == nil {
		return revision{}, nil
	}
	var secret corev1.Secret
	if err := s.api.GetJSON(ctx, r.path(), &secret); err != nil {
		return revision{}, err
	}
	content, err := decodeRecord(secret.Data["release"], r.Metadata.Namespace)
	if err != nil {
		return revision{}, fmt.Errorf("read Helm's record %s: %w", r.Metadata.Name, err)
	}
	content.record = r
	return content, nil
}

// revisions reads the records of a history.
func (s *session) revisions(ctx context.Context, h history) (base revision, abandoned []revision, err error) {
	for _, r := range h.abandoned {
		content, err := s.revision(ctx, &r)
		if err != nil {
			return revision{}, nil, err
		}
		abandoned = append(abandoned, content)
	}
	base, err = s.revision(ctx, h.base)
	return base, abandoned, err
}

// allObjects returns the objects of a release that may exist.
func allObjects(base revision, abandoned []revision) []object {
	all := slices.Clone(base.objects)
	for _, r := range abandoned {
		all = append(all, without(r.objects, all)...)
	}
	return all
}

// maxRecordSize limits a decompressed record, in bytes. Kubernetes limits the compressed one to 1 MiB.
const maxRecordSize = 64 << 20

// serverSideMethod is a record's apply_method after server-side apply.
const serverSideMethod = "ssa"

// decodeRecord decodes a record's payload, which is JSON, compressed and then encoded in base64. Its fields are those
// of pkg/release/v1 in helm/helm.
func decodeRecord(payload []byte, namespace string) (r revision, err error) {
	compressed, err := gzip.NewReader(base64.NewDecoder(base64.StdEncoding, bytes.NewReader(payload)))
	if err != nil {
		return r, err
	}
	text, err := io.ReadAll(io.LimitReader(compressed, maxRecordSize))
	if err != nil {
		return r, err
	}
	var release struct {
		Manifest    string
		ApplyMethod string `json:"apply_method"`
		Info        struct{ Description string }
		Hooks       []struct {
			Manifest string
			LastRun  struct{ Phase string } `json:"last_run"`
		}
	}
	if err := errors.Join(json.Unmarshal(text, &release), json.Unmarshal(text, &r.fields)); err != nil {
		return r, err
	}
	r.isClientSide = release.ApplyMethod != serverSideMethod
	wasRefused := strings.Contains(release.Info.Description, "warning: Hook ") // Helm could not create it
	for _, hook := range release.Hooks {
		if phase := hook.LastRun.Phase; phase != "" && phase != "Succeeded" {
			objects, _ := parseManifest([]byte(hook.Manifest), namespace) // Helm cannot have created an invalid one
			for _, o := range only(objects, object.runsToCompletion) {
				r.hooks = append(r.hooks, startedHook{object: o, hasFailed: phase == "Failed" && !wasRefused})
			}
		}
	}
	r.objects, err = parseManifest([]byte(release.Manifest), namespace)
	return r, err
}

// rewrite stores a revision's objects and apply method, from which Helm computes the next upgrade.
func (s *session) rewrite(ctx context.Context, r revision) error {
	manifest, err := appendManifest(nil, r.objects)
	if err != nil {
		return err
	}
	if r.fields["manifest"], err = json.Marshal(string(manifest)); err != nil {
		return err
	}
	if r.isClientSide {
		r.fields["apply_method"] = json.RawMessage(`"csa"`)
	}
	var compressed bytes.Buffer
	writer := gzip.NewWriter(&compressed)
	if err := errors.Join(json.NewEncoder(writer).Encode(r.fields), writer.Close()); err != nil {
		return err
	}
	encode := base64.StdEncoding.EncodeToString // once for Helm, and once for the Secret
	return s.patch(ctx, r.path(), fmt.Sprintf(`{"data":{"release":%q}}`, encode([]byte(encode(compressed.Bytes())))))
}
