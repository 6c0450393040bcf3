package helm

import (
	"context"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/k3s/kubeapi"
)

const admissionGroup = "admissionregistration.k8s.io"

// intercepts reports whether an object takes part in the API server's handling of other objects.
func (o object) intercepts() bool { return o.GroupVersionKind().Group == admissionGroup }

func isWebhookFailure(err error) bool { return kubeapi.IsWebhookFailure(err.Error()) }

// pruneWebhooks is the part of [session.prune] for admission webhooks and policies. It includes the webhooks that belong
// to no release, and call only Services that are being pruned. Operators such as Kyverno and Longhorn register theirs at
// run time, and they would refuse requests for ever.
func (s *session) pruneWebhooks(ctx context.Context, owner ID, objects []object) (hasPruned bool, err error) {
	if hasPruned, err = s.pruneInOrder(ctx, owner, only(objects, object.intercepts)); err != nil {
		return false, err
	}
	var services []ID
	for _, o := range only(objects, func(o object) bool { return o.groupKind() == kubeapi.KindService }) {
		var live metav1.PartialObjectMetadata
		if _, err := s.get(ctx, o, &live); kubeapi.IgnoreAbsent(err) != nil {
			return false, err
		} else if err != nil || isPrunable(owner, o, live.ObjectMeta) {
			services = append(services, ID{o.GetNamespace(), o.GetName()})
		}
	}
	if len(services) == 0 {
		return hasPruned, nil
	}
	type webhook struct{ ClientConfig struct{ Service ID } }
	type configuration struct {
		Metadata metav1.ObjectMeta
		Webhooks []webhook
	}
	hasOtherServer := func(w webhook) bool { return !slices.Contains(services, w.ClientConfig.Service) }
	for _, resource := range []string{"validatingwebhookconfigurations", "mutatingwebhookconfigurations"} {
		path := "/apis/" + admissionGroup + "/v1/" + resource
		all, err := kubeapi.List[configuration](ctx, s.api, path, "", kubeapi.WholeObjects)
		if err != nil {
			return false, err
		}
		for _, c := range all {
			isDead := len(c.Webhooks) > 0 && !slices.ContainsFunc(c.Webhooks, hasOtherServer)
			if !isDead || ownerOf(c.Metadata) != (ID{}) {
				continue
			}
			if err := s.api.Delete(ctx, path+"/"+c.Metadata.Name, string(c.Metadata.UID)); kubeapi.IgnoreAbsent(err) != nil {
				return false, err
			}
			hasPruned = true
		}
	}
	return hasPruned, nil
}
