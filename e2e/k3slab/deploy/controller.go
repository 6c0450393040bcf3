package deploy

import (
	"context"
	"crypto/sha256"
	_ "embed"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/record"

	"github.com/muster-edge/muster/e2e/k3slab/host"
)

const (
	// scanEvery is K3s's interval (pkg/deploy/controller.go, start).
	scanEvery = 15 * time.Second
	crdPoll   = 50 * time.Millisecond
	// kindsAnnotation lists the kinds that an Addon last applied, which are searched for objects to prune.
	kindsAnnotation = "addon.k3s.cattle.io/gvks"
)

var (
	addonKind     = schema.GroupVersionKind{Group: "k3s.cattle.io", Version: "v1", Kind: "Addon"}
	helmChartKind = schema.GroupVersionKind{Group: "helm.cattle.io", Version: "v1", Kind: "HelmChart"}
)

//go:embed crds.yaml
var crds []byte

// Controller applies the manifests of one server. Every server runs one, without leader election, so the server that
// applied a manifest last determines its objects.
type Controller struct {
	// Dir is server/manifests, and Disable holds the values of --disable.
	Dir     string
	Disable []string
	// Config is that of the user system:k3s-supervisor. Node is the server's name.
	Config *rest.Config
	Node   string
	// HasAddons means that the Helm controller installs the charts, unless it is disabled.
	HasAddons bool

	applier *applier
	addons  dynamic.ResourceInterface
	events  record.EventRecorder
	applied map[string]time.Time // modification times, by path
}

// Run applies the manifests until ctx is done.
func (c *Controller) Run(ctx context.Context) error {
	client, applier, err := c.connect("deploy@" + c.Node)
	if err != nil {
		return err
	}
	c.applier, c.applied = applier, map[string]time.Time{}
	broadcaster := record.NewBroadcaster(record.WithContext(ctx))
	defer broadcaster.Shutdown()
	broadcaster.StartRecordingToSink(&typedcorev1.EventSinkImpl{Interface: client.CoreV1().Events(metav1.NamespaceSystem)})
	c.events = broadcaster.NewRecorder(scheme.Scheme, corev1.EventSource{Component: "deploy", Host: c.Node})
	for err := c.createCRDs(ctx); err != nil; err = c.createCRDs(ctx) {
		slog.Debug("waiting for the CRDs", "error", err)
		if err := host.Pause(ctx, crdPoll); err != nil {
			return err
		}
	}
	// Until one scan succeeds, every scan applies every file, changed or not.
	for force := true; ; {
		if err := c.scan(ctx, force); err != nil {
			slog.Error("Failed to process config: " + err.Error())
		} else {
			force = false
		}
		if err := host.Pause(ctx, scanEvery); err != nil {
			return err
		}
	}
}

// connect returns clients whose writes have the given field manager. K3s's controllers use NAME@NODE.
func (c *Controller) connect(manager string) (kubernetes.Interface, *applier, error) {
	config := rest.CopyConfig(c.Config)
	config.UserAgent = manager
	typed, err := kubernetes.NewForConfig(config)
	if err != nil {
		return nil, nil, err
	}
	client, err := dynamic.NewForConfig(config)
	if err != nil {
		return nil, nil, err
	}
	return typed, &applier{client, typed.Discovery(), map[schema.GroupVersionKind]metav1.APIResource{}}, nil
}

// createCRDs creates K3s's CRDs. It fails until the API serves them.
func (c *Controller) createCRDs(ctx context.Context) error {
	definitions, err := parse(crds)
	if err != nil {
		return err
	}
	for _, definition := range definitions {
		client, err := c.applier.resource(definition.GroupVersionKind(), "")
		if err != nil {
			return err
		}
		if _, err = client.Get(ctx, definition.GetName(), metav1.GetOptions{}); apierrors.IsNotFound(err) {
			_, err = client.Create(ctx, definition, metav1.CreateOptions{})
		}
		if err != nil {
			return err
		}
	}
	if _, err := c.applier.resource(helmChartKind, ""); err != nil {
		return err
	}
	c.addons, err = c.applier.resource(addonKind, metav1.NamespaceSystem)
	return err
}

// scan processes each manifest that changed, or all if force is set. Nothing happens to the objects of a removed file.
func (c *Controller) scan(ctx context.Context, force bool) error {
	manifests, err := findManifests(c.Dir, c.Disable)
	if err != nil {
		return err
	}
	var failed error
	for _, m := range manifests {
		if m.disabled {
			if err := c.delete(ctx, m); err != nil {
				failed = errors.Join(failed, fmt.Errorf("failed to delete %s: %w", m.path, err))
			}
			continue
		}
		// Some read-only file systems give every file the time 0.
		if !force && m.modified.Unix() != 0 && m.modified.Equal(c.applied[m.path]) {
			continue
		}
		if err := c.deploy(ctx, m, force); err != nil {
			failed = errors.Join(failed, fmt.Errorf("failed to process %s: %w", m.path, err))
			continue
		}
		c.applied[m.path] = m.modified
	}
	return failed
}

func (c *Controller) deploy(ctx context.Context, m manifest, force bool) error {
	addon, err := c.addons.Get(ctx, m.addon(), metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		addon = &unstructured.Unstructured{Object: map[string]any{"spec": map[string]any{"source": m.path}}}
		addon.SetGroupVersionKind(addonKind)
		addon.SetName(m.addon())
		addon, err = c.addons.Create(ctx, addon, metav1.CreateOptions{})
	}
	if err != nil {
		return err
	}
	fail := func(reason string, err error) error {
		c.events.Eventf(addon, corev1.EventTypeWarning, reason, "Manifest at %q failed: %v", m.path, err)
		return err
	}
	content, err := os.ReadFile(m.path)
	if err != nil {
		return fail("ReadManifestFailed", err)
	}
	checksum := fmt.Sprintf("%x", sha256.Sum256(content))
	if last, _, _ := unstructured.NestedString(addon.Object, "spec", "checksum"); last == checksum && !force {
		return nil
	}
	objects, err := parse(content)
	if err != nil {
		return fail("ParseManifestFailed", err)
	}
	if err := c.apply(ctx, m, objects, appliedKinds(addon)); err != nil {
		return fail("ApplyManifestFailed", err)
	}
	c.events.Eventf(addon, corev1.EventTypeNormal, "AppliedManifest", "Applied manifest at %q", m.path)
	var kinds []string
	for _, kind := range kindsOf(objects) {
		kinds = append(kinds, kind.String())
	}
	addon.SetAnnotations(labels.Merge(addon.GetAnnotations(), labels.Set{kindsAnnotation: strings.Join(kinds, ";")}))
	addon.Object["spec"] = map[string]any{"source": m.path, "checksum": checksum}
	_, err = c.addons.Update(ctx, addon, metav1.UpdateOptions{})
	return err
}

// delete removes a disabled manifest's objects, the file, and its Addon.
func (c *Controller) delete(ctx context.Context, m manifest) error {
	var kinds []schema.GroupVersionKind
	if addon, err := c.addons.Get(ctx, m.addon(), metav1.GetOptions{}); err == nil {
		kinds = appliedKinds(addon)
	} else if !apierrors.IsNotFound(err) {
		return err
	}
	if content, err := os.ReadFile(m.path); err == nil {
		objects, _ := parse(content) // for a broken file, the Addon's kinds suffice
		kinds = kindsOf(objects, kinds...)
	}
	if err := c.apply(ctx, m, nil, kinds); err != nil {
		return err
	}
	if !m.linked {
		if err := os.Remove(m.path); err != nil {
			return err
		}
	}
	if err := c.addons.Delete(ctx, m.addon(), metav1.DeleteOptions{}); !apierrors.IsNotFound(err) {
		return err
	}
	return nil
}

func (c *Controller) apply(
	ctx context.Context, m manifest, objects []*unstructured.Unstructured, previous []schema.GroupVersionKind,
) error {
	if err := c.applier.apply(ctx, owner{addonKind, m.addon()}, objects, previous); err != nil {
		return err
	}
	if m.addon() == "traefik" && !c.HasAddons {
		return c.recordTraefikReleases(ctx, len(objects) > 0)
	}
	return nil
}

// appliedKinds decodes kindsAnnotation, for example "/v1, Kind=Service;apps/v1, Kind=Deployment".
func appliedKinds(addon *unstructured.Unstructured) (kinds []schema.GroupVersionKind) {
	for text := range strings.SplitSeq(addon.GetAnnotations()[kindsAnnotation], ";") {
		if groupVersion, kind, ok := strings.Cut(text, ", Kind="); ok {
			group, version, _ := strings.Cut(groupVersion, "/")
			kinds = append(kinds, schema.GroupVersionKind{Group: group, Version: version, Kind: kind})
		}
	}
	return kinds
}
