package kubeapi

import (
	"context"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// OwnerChains follows owner references, and reads each owner once.
type OwnerChains struct {
	resolver *Resolver
	roots    map[types.UID]types.UID // of each owner, or ""
}

// ChainsTo returns the chains of owners that end at the roots.
func (r *Resolver) ChainsTo(roots ...metav1.ObjectMeta) OwnerChains {
	c := OwnerChains{resolver: r, roots: map[types.UID]types.UID{}}
	for _, root := range roots {
		c.roots[root.UID] = root.UID
	}
	return c
}

// RootOf returns the root to which an object's owners lead, or "".
func (c OwnerChains) RootOf(ctx context.Context, o metav1.ObjectMeta) types.UID {
	for _, reference := range o.OwnerReferences {
		if _, isKnown := c.roots[reference.UID]; !isKnown {
			c.roots[reference.UID] = "" // ends a cycle
			var owner metav1.PartialObjectMetadata
			wanted := NewObject(reference.APIVersion, reference.Kind, o.Namespace, reference.Name)
			_, err := c.resolver.Get(ctx, wanted, &owner)
			// An owner that cannot be read is gone, or belongs to an application whose conversion webhook is down.
			if err == nil && owner.UID == reference.UID {
				c.roots[reference.UID] = c.RootOf(ctx, owner.ObjectMeta)
			}
		}
		if root := c.roots[reference.UID]; root != "" {
			return root
		}
	}
	return ""
}
