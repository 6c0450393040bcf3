package pack

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	apivalidation "k8s.io/apimachinery/pkg/api/validation"
	metavalidation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"
	"k8s.io/apimachinery/pkg/util/yaml"

	"github.com/muster-edge/muster/internal/progress"
	"github.com/muster-edge/muster/internal/sanitize"
)

// maxDataSize is Kubernetes's limit for the data of a ConfigMap or a Secret, in bytes (MaxSecretSize in k8s.io/api).
const maxDataSize = 1 << 20

// checkCharts returns the first reason why a new site would reject the charts.
func (p *Plan) checkCharts() error {
	apis := k3sAPIs()
	owners := map[string]string{}
	for n, c := range p.charts {
		err := cmp.Or(p.checkKinds(c, apis, p.charts[n+1:]), checkOwners(c, owners), checkObjects(c), checkRecord(c))
		if err != nil {
			return c.at.errorf("chart %s: %w", c.Name, err)
		}
		maps.Copy(apis, definedAPIs(c.first))
	}
	p.suggestProbe()
	return nil
}

// suggestProbe warns if the charts publish something, and declare no request.
func (p *Plan) suggestProbe() {
	var published string
	for _, c := range p.charts {
		for _, o := range c.installed {
			if stringAt(o.fields, "metadata", "annotations", "muster/probe") != "" {
				return
			}
			if t := stringAt(o.fields, "spec", "type"); o.kind() == "Ingress" || t == "NodePort" || t == "LoadBalancer" {
				published = o.String()
			}
		}
	}
	if published != "" {
		p.warnf("no Service or Ingress declares a request, so a release that answers 404 to its clients would pass its trial. "+
			"If %s serves HTTP, annotate it with `muster/probe: /PATH`.", published)
	}
}

// checkKinds checks that the kinds of a chart's objects exist when it is installed. A kind that nothing defines gets
// only a warning: an operator may register it, and Helm offers templates some API versions that Kubernetes has removed.
func (p *Plan) checkKinds(c *chart, served apiSet, later []*chart) error {
	own := definedAPIs(c.first)
	templated := definedAPIs(c.installed)
	reported := apiSet{}
	for _, o := range c.first {
		api := o.api()
		if served[api] || reported[api] {
			continue
		}
		definer := slices.IndexFunc(later, func(other *chart) bool { return definedAPIs(other.first)[api] })
		switch {
		case templated[api] && !o.isHook():
			return fmt.Errorf("%s needs a CRD from the chart's own templates, which Helm cannot install "+
				"together with it. Move the CRD to crds/, or to an earlier chart", o)
		case own[api]:
		case definer >= 0:
			return fmt.Errorf("%s needs a CRD of chart %s. List that chart first", o, later[definer].Name)
		default:
			reported[api] = true
			p.warnf("chart %s: %s has the API version %q, in which neither K3s nor a chart defines that kind. "+
				"The installation fails unless the site has it.", c.Name, o, stringAt(o.fields, "apiVersion"))
		}
	}
	return nil
}

// checkOwners checks that no object belongs to two releases. owners holds the chart of each object seen so far.
func checkOwners(c *chart, owners map[string]string) error {
	for _, o := range c.installed {
		if o.isHook() || o.kind() == "Namespace" || o.name() == "" {
			continue
		}
		key := o.api() + " " + cmp.Or(stringAt(o.fields, "metadata", "namespace"), c.Namespace) + " " + o.name()
		owners[key] = cmp.Or(owners[key], c.Name)
		if owners[key] != c.Name {
			return fmt.Errorf("%s is also in chart %s, and an object belongs to only one release", o, owners[key])
		}
	}
	return nil
}

func checkObjects(c *chart) error {
	for _, o := range slices.Concat(c.first, c.upgraded) {
		if err := checkObject(o); err != nil {
			return fmt.Errorf("%s: %w", o, err)
		}
	}
	return nil
}

// checkObject applies the API server's rules for labels, annotations and the size of data.
func checkObject(o object) error {
	var metadata struct{ Labels, Annotations map[string]string }
	if text, err := json.Marshal(o.fields["metadata"]); err != nil || json.Unmarshal(text, &metadata) != nil {
		return errors.New("labels and annotations must be strings; put numbers and booleans in quotes")
	}
	invalid := append(metavalidation.ValidateLabels(metadata.Labels, field.NewPath("metadata", "labels")),
		apivalidation.ValidateAnnotations(metadata.Annotations, field.NewPath("metadata", "annotations"))...)
	if len(invalid) > 0 {
		return errors.New(sanitize.Line(invalid[0].Error()))
	}
	if size := dataSize(o); size > maxDataSize {
		return fmt.Errorf("it has %s of data, and Kubernetes's limit is 1 MiB", progress.FormatBytes(int64(size)))
	}
	return nil
}

// dataSize returns the decoded size of a ConfigMap's or a Secret's values, and 0 for other kinds.
func dataSize(o object) (size int) {
	isEncoded := map[string]map[string]bool{
		"v1/ConfigMap": {"data": false, "binaryData": true},
		"v1/Secret":    {"stringData": false, "data": true},
	}
	for key, encoded := range isEncoded[o.api()] {
		values, _ := o.fields[key].(map[string]any)
		for _, value := range values {
			data := []byte(stringAt(value))
			if encoded {
				data, _ = base64.StdEncoding.DecodeString(string(data))
			}
			size += len(data)
		}
	}
	return size
}

// checkRecord checks that the Secret in which Helm stores a release is within Kubernetes's limit.
func checkRecord(c *chart) error {
	size, err := recordSize(c)
	if err == nil && size > maxDataSize {
		return fmt.Errorf("its Helm release would take about %s, and Helm stores it in a Secret of at most 1 MiB. "+
			"Split the chart, or leave out files with .helmignore", progress.FormatBytes(int64(size)))
	}
	return err
}

// recordSize estimates the size of a release's record in bytes. The record is JSON with the chart's files except its
// subcharts, the values and the manifests, compressed and then encoded in base64 (pkg/storage/driver in helm/helm).
func recordSize(c *chart) (int, error) {
	var record []any
	values := slices.Clone(c.values)
	for _, name := range slices.Sorted(maps.Keys(c.files)) {
		switch _, inChart, _ := strings.Cut(name, "/"); {
		case inChart == "values.yaml":
			values = append(values, c.files[name])
		case !strings.HasPrefix(inChart, "charts/"):
			record = append(record, inChart, c.files[name])
		}
	}
	for _, text := range values {
		parsed, _ := yaml.ToJSON(text) // without comments; Helm has reported any error
		record = append(record, string(parsed))
	}
	for _, o := range c.installed {
		record = append(record, string(o.text))
	}
	var compressed bytes.Buffer
	w, _ := gzip.NewWriterLevel(&compressed, gzip.BestCompression) // the level is valid
	err := errors.Join(json.NewEncoder(w).Encode(record), w.Close())
	return base64.StdEncoding.EncodedLen(compressed.Len()), err
}
