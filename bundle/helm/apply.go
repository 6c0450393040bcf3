package helm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/muster-edge/muster/k3s/kubeapi"
)

// Options control [Client.Apply].
type Options struct {
	// Cause is recorded as [Release.Cause]. It must be a valid label value, and not empty. A hook that has failed does
	// not run again for the same cause.
	Cause string
	// Trial is recorded in [Release.FirstTrial] and [Release.LastTrial]. It is zero outside an application's trial.
	Trial uint64
	// Restore means that the chart has worked before. Its hooks and Jobs do not run again unless the release is new, and
	// objects that cannot be changed back are replaced.
	Restore bool
	// KeepCRDs leaves existing CRDs as they are, because a later chart may have been applied since this one.
	KeepCRDs bool
	// Timeout limits each hook.
	Timeout time.Duration
	// Manifest replaces the chart's objects, other than hooks and Namespaces, unless it is nil.
	Manifest []*unstructured.Unstructured
	// Edit may change the objects and hooks before Helm applies them. It may be nil.
	Edit func([]*unstructured.Unstructured) error
}

const (
	// maxSlowHooks is how many hooks of one run may each use all of [Options.Timeout].
	maxSlowHooks = 3
	// maxRuns is how often one call runs Helm, if it removes an obstacle each time.
	maxRuns = 4
)

// Apply installs or upgrades a release, whatever state an earlier attempt has left. It waits for the chart's hooks, but
// not for its objects. The error is a [*ChartError] if the chart may have caused it.
func (c *Client) Apply(ctx context.Context, chart Chart, opts Options) error {
	s, err := c.open()
	if err != nil {
		return err
	}
	defer s.api.Close()
	if err := s.findHelm(ctx); err != nil {
		return err
	}
	u := &upgrade{session: s, chart: chart, opts: opts}
	for runs := 1; ; runs++ {
		err := u.runOnce(ctx)
		_, isRefused := errors.AsType[*kubeapi.StatusError](err)
		if hasFailed := isRefused || errors.Is(err, errHelmFailed); !hasFailed || runs == maxRuns {
			return s.attribute(ctx, chart, err)
		}
		if err := u.clearObstacles(ctx, err); err != nil {
			return s.attribute(ctx, chart, err)
		}
	}
}

// upgrade is one call of [Client.Apply].
type upgrade struct {
	*session

	chart Chart
	opts  Options

	// base is the last successful revision. It is zero if the release is new.
	base revision
	// rendered holds the objects of the last run, without hooks. It is nil if Helm has not got that far.
	rendered []object
	// hasRunPreHooks and skipped are what a run that failed on immutable objects leaves for the next.
	hasRunPreHooks bool
	skipped        []objectKey
	// refused are the custom resources that a run could not change back.
	refused []objectKey
}

// isRollback reports whether the chart replaces a later one.
func (u *upgrade) isRollback() bool { return u.opts.Restore && u.base.record != nil }

func (u *upgrade) runOnce(ctx context.Context) error {
	if err := u.cleanUp(ctx); err != nil {
		return err
	}
	if err := u.ensureNamespace(ctx, u.chart.Namespace); err != nil {
		return err
	}
	if err := u.applyCRDs(ctx); err != nil {
		return err
	}
	if err := u.forgetUnserved(ctx, &u.base); err != nil {
		return err
	}
	serverSide := !u.chart.ClientSideApply
	postRender := func(manifest []byte) ([]byte, error) { return u.postRender(ctx, manifest) }
	timeout := renderTimeout + terminationTime + maxSlowHooks*u.opts.Timeout
	_, err := u.run(ctx, timeout, "upgrade", u.chart, postRender, "--install", "--skip-crds", "--history-max=5",
		"--reset-values", // otherwise empty values mean the previous ones
		fmt.Sprintf("--server-side=%t", serverSide),
		fmt.Sprintf("--force-conflicts=%t", serverSide), // otherwise one field that was edited by hand fails the upgrade
		fmt.Sprintf("--no-hooks=%t", u.isRollback()), "--timeout", u.opts.Timeout.String(), "--labels", u.labels())
	return err
}

// labels returns Muster's labels for the new record.
func (u *upgrade) labels() string {
	f := u.chart.Fingerprint()
	firstTrial := u.opts.Trial
	if u.base.record != nil {
		firstTrial = u.base.number(labelFirstTrial)
	}
	return strings.Join([]string{
		labelChart + "=" + f.Chart, labelValues + "=" + f.Values, labelCause + "=" + u.opts.Cause,
		fmt.Sprint(labelFirstTrial, "=", firstTrial), fmt.Sprint(labelLastTrial, "=", u.opts.Trial),
		labelPreHooks + "=", // Helm would copy the base's
	}, ",")
}

// cleanUp protects the release's data, and removes what earlier attempts have left.
func (u *upgrade) cleanUp(ctx context.Context) error {
	u.rendered = nil
	h, err := u.history(ctx, u.chart.ID)
	if err != nil {
		return err
	}
	var abandoned []revision
	if u.base, abandoned, err = u.revisions(ctx, h); err != nil {
		return err
	}
	if h.base != nil && h.base.Metadata.Labels[labelPreHooks] == u.opts.Cause {
		u.hasRunPreHooks = true
	}
	if err := u.checkOwnHooks(ctx, abandoned); err != nil {
		return err
	}
	// This comes first, because the next steps delete the other evidence of an incomplete release.
	if err := u.invalidate(ctx, h); err != nil {
		return err
	}
	if h.base != nil && u.opts.Trial > 0 {
		if err := u.label(ctx, h.base, labelLastTrial, fmt.Sprint(u.opts.Trial)); err != nil {
			return err
		}
	}
	if err := u.protectData(ctx, allObjects(u.base, abandoned)); err != nil {
		return err
	}
	for _, r := range abandoned {
		if err := u.discard(ctx, r); err != nil {
			return err
		}
	}
	return nil
}

// checkOwnHooks applies [session.checkHooks] to the earlier runs for the same cause, also those of another coordinator.
// The hooks that reinstall a good chart in an empty cluster are repeated until they succeed.
func (u *upgrade) checkOwnHooks(ctx context.Context, abandoned []revision) error {
	for _, r := range abandoned {
		isOwn := r.Metadata.Labels[labelCause] == u.opts.Cause && r.fingerprint() == u.chart.Fingerprint()
		if !isOwn || u.opts.Restore {
			continue
		}
		if err := u.checkHooks(ctx, r); err != nil {
			return err
		}
	}
	return nil
}

// discard deletes an abandoned revision. A pending one would block Helm (helm#8987), and a failed first one would turn
// the installation into an upgrade, with other hooks. Helm does not know the objects that only this revision has, so
// they are deleted too or, if the same chart is about to be applied again, added to the base.
func (u *upgrade) discard(ctx context.Context, r revision) error {
	if err := u.stopHooks(ctx, r); err != nil {
		return err
	}
	added := without(r.objects, u.base.objects)
	if r.fingerprint() != u.chart.Fingerprint() {
		if _, err := u.prune(ctx, u.chart.ID, added); err != nil {
			return err
		}
	} else if u.base.record != nil && len(added) > 0 {
		u.base.objects = append(u.base.objects, added...)
		if err := u.rewrite(ctx, u.base); err != nil {
			return err
		}
	}
	// Client-side apply undoes only the changes that the base records, and so does the first server-side apply after it.
	if u.isRollback() && (r.isClientSide || u.chart.ClientSideApply) {
		u.base.objects = slices.Concat(without(r.objects, added), without(u.base.objects, r.objects))
		u.base.isClientSide = u.base.isClientSide || r.isClientSide
		if err := u.rewrite(ctx, u.base); err != nil {
			return err
		}
	}
	return kubeapi.IgnoreAbsent(u.api.Delete(ctx, r.path(), string(r.Metadata.UID)))
}

// forgetUnserved removes objects from a record if their API version is no longer served, after an upgrade of Kubernetes
// or of a CRD. Helm would refuse every upgrade. It recognises the objects by their annotations if the chart has them.
func (s *session) forgetUnserved(ctx context.Context, r *revision) error {
	var served []object
	for _, o := range r.objects {
		if _, _, err := s.resolver.Locate(ctx, &o.Unstructured); err == nil {
			served = append(served, o)
		} else if !kubeapi.IsAbsent(err) {
			return err
		}
	}
	if len(served) == len(r.objects) {
		return nil
	}
	r.objects = served
	return s.rewrite(ctx, *r)
}

// postRender is the last step before Helm runs hooks and changes objects.
func (u *upgrade) postRender(ctx context.Context, manifest []byte) ([]byte, error) {
	manifest, all, err := u.opts.customize(manifest, u.chart.Namespace)
	if err != nil {
		return nil, err
	}
	u.rendered = only(all, func(o object) bool { return !o.isHook() })
	dropped := without(u.base.objects, u.rendered)
	if u.isRollback() { // what the failed version added may hold a port or a claim, or refuse the changes
		if _, err := u.prune(ctx, u.chart.ID, dropped); err != nil {
			return nil, err
		}
		if err := u.withdrawFromNamespaces(ctx, u.chart.ID, all); err != nil {
			return nil, err
		}
	}
	keepsSecrets := u.isRollback() || slices.ContainsFunc(dropped, object.mayHaveVolume)
	for _, o := range dropped {
		if err := u.protectDropped(ctx, o, keepsSecrets); err != nil {
			return nil, err
		}
	}
	if err := u.awaitReplaced(ctx); err != nil {
		return nil, err
	}
	return editManifest(manifest, u.chart.Namespace, func(o object) (bool, error) {
		keep, err := u.edit(ctx, o)
		mayAdopt := u.chart.Adopt || u.opts.Restore
		if err == nil && keep && mayAdopt {
			err = u.adopt(ctx, o)
		}
		return keep, err
	})
}

// edit reports whether Helm should apply an object. Helm deletes the others, unless they are of the [keptKinds].
func (u *upgrade) edit(ctx context.Context, o object) (keep bool, err error) {
	switch kind := o.groupKind(); {
	case o.isTest():
		return true, nil
	case kind == kindNamespace:
		return false, u.applyNamespace(ctx, u.chart.ID, o)
	case kind == kubeapi.KindCRD:
		isOutdated, err := u.isOutdated(ctx, o)
		return !isOutdated, err
	case o.isHook():
		return editHook(o, u.hasRunPreHooks), nil
	case kind == kubeapi.KindJob && u.isRollback(): // it has run before, and may be an older migration
		_, err := u.get(ctx, o, &struct{}{})
		return err == nil, kubeapi.IgnoreAbsent(err)
	case slices.Contains(u.refused, o.key()):
		return true, u.keepRefusedFields(ctx, o)
	}
	return !slices.Contains(u.skipped, o.key()), nil
}
