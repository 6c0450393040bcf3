package helm

import (
	"context"
	"encoding/json"
	"slices"
	"strings"

	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/workloads"
)

// The annotations of a hook.
const (
	hookEvents       = "helm.sh/hook"
	hookDeletePolicy = "helm.sh/hook-delete-policy"
)

// startedHook is a hook's Job or Pod that Helm has started, and has not seen succeed.
type startedHook struct {
	object

	// hasFailed means that Helm saw it fail or time out. Otherwise Helm was interrupted, or could not create it.
	hasFailed bool
}

func (o object) isHook() bool { return o.GetAnnotations()[hookEvents] != "" }

func (o object) isTest() bool { return strings.HasPrefix(o.GetAnnotations()[hookEvents], "test") }

// runsToCompletion reports whether Helm waits for the object if it is a hook.
func (o object) runsToCompletion() bool {
	return o.groupKind() == kubeapi.KindJob || o.groupKind() == kubeapi.KindPod
}

// editHook reports whether a hook has an event left. With skipPre, it loses those that precede Helm's changes.
func editHook(o object, skipPre bool) (keep bool) {
	notes := o.GetAnnotations()
	events := slices.DeleteFunc(strings.Split(notes[hookEvents], ","), func(event string) bool {
		return skipPre && strings.HasPrefix(strings.TrimSpace(event), "pre-")
	})
	notes[hookEvents] = strings.Join(events, ",")
	// Otherwise the Job that failed in one version would fail all later ones.
	const recreate = "before-hook-creation"
	if policy := notes[hookDeletePolicy]; o.runsToCompletion() && policy != "" && !strings.Contains(policy, recreate) {
		notes[hookDeletePolicy] += "," + recreate
	}
	o.SetAnnotations(notes)
	return len(events) > 0
}

// checkHooks returns an error if a revision's hooks must not run again, because one has failed or is still running.
func (s *session) checkHooks(ctx context.Context, r revision) error {
	for _, hook := range r.hooks {
		name := hook.GetKind() + " " + hook.GetName()
		switch hasEnded, failure, err := s.hookState(ctx, hook); {
		case kubeapi.IsAbsent(err) && hook.hasFailed: // its delete policy has removed it
			return failuref(Definite, "the hook %s failed", name)
		case kubeapi.IsAbsent(err):
		case err != nil:
			return err
		case failure != "":
			return failuref(Definite, "the hook %s failed: %s", name, failure)
		case !hasEnded:
			return failuref(Pending, "the hook %s has not finished", name)
		}
	}
	return nil
}

// stopHooks deletes the hooks of a revision that are still running, and would go on retrying a migration. Those that
// have ended stay, for their logs.
func (s *session) stopHooks(ctx context.Context, r revision) error {
	for _, hook := range r.hooks {
		hasEnded, _, err := s.hookState(ctx, hook)
		if err == nil && !hasEnded {
			err = s.delete(ctx, hook.object, background)
		}
		if kubeapi.IgnoreAbsent(err) != nil {
			return err
		}
	}
	return nil
}

func (s *session) hookState(ctx context.Context, hook startedHook) (hasEnded bool, failure string, err error) {
	var live json.RawMessage
	if _, err := s.get(ctx, hook.object, &live); err != nil {
		return false, "", err
	}
	return workloads.Outcome(live)
}
