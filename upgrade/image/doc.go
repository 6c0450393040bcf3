// Package image pulls, verifies and unpacks OS images.
//
// An image is named by a reference (Parse), opened (Source.Open: manifest, platform, signature), fetched into a cache
// of verified blobs (Image.Pull) and unpacked (Image.Unpack). Pack turns a tree into an image. Package contract checks
// whether a tree is bootable.
//
// All input is untrusted. Every blob is checked against its digest before use, and every layer against its diff ID
// while it is unpacked. The kernel resolves every path inside the target (package rootfs), so that no name, link or
// whiteout can escape it.
package image
