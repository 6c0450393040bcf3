// Package bundles makes the site's applications available on this node, so that their pods start without a registry.
//
// Package fetcher stages every application that the site keeps. [Mirror] serves their container images to the local
// containerd, reports them in the node's facts, and prunes the store.
// Nothing is imported into containerd: after the kubelet has collected an image, containerd pulls it again.
package bundles
