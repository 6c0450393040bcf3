// Package imageshare shares image data between the machines of a site, so that it crosses the site's uplink only once.
//
// A machine fetches an image in a worker process (package staging), which queries its agent ([Proxy], on a socket)
// before a registry. The agent reads from the members whose facts list the image, complete or partial. It uses the
// mesh's control plane, so it needs neither Kubernetes nor the VPN. Each member serves its cache, even while it is
// still downloading ([BlobServer]).
//
// If no member has the image, the first machine in rollout order uses the registry. The next one does so after ten
// seconds without progress ([peerTimeout]).
//
// While a master fetches and verifies the image of the next rollout, the machines on its LAN prefetch it ([Announce]).
// A machine with a USB drive offers the image on it to the site ([USBWatcher]).
//
// No peer is trusted. The process that unpacks the image verifies each digest, and reports corrupt data to the agent,
// which then prefers other members.
package imageshare
