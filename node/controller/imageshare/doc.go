// Package imageshare has the machines of a site give each other image data, so that it comes over the site's uplink once.
//
// A machine fetches an image in a worker process (package staging), which asks its agent before it asks a
// registry ([Proxy], on a socket). The agent reads from the members that say in their facts that they hold the image,
// whole or in part, over the mesh's control plane: it needs neither Kubernetes nor the VPN. Each member gives what its
// cache has, also while it still downloads ([BlobServer]).
//
// Where no member has it, one machine asks the registry: the first in the order of the rollout's turns. The next one
// does when nothing has come for ten seconds ([peerTimeout]).
//
// While a master fetches an image for the site's next rollout, and checks it, the machines beside that master fetch the
// image, too ([Announce]). A machine with a stick tells the site which image is on it ([USBWatcher]).
//
// Nothing here is trusted. Who unpacks the image checks each digest, and tells the agent of wrong bytes: it then
// prefers other members.
package imageshare
