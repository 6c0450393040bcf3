// Package image gets the image of a machine from where it is, proves that it is the one that was meant, and lays it out
// as a tree.
//
// An image is named by a reference (Parse), opened (Source.Open: manifest, platform, signature), fetched into a cache
// of verified blobs (Image.Pull) and unpacked (Image.Unpack). Pack turns a tree into an image. Package contract checks
// whether a tree is bootable.
//
// Nothing is believed: every blob is checked against its digest before it is used, every layer against the digest of
// its content while it is unpacked, and every path is resolved by the kernel inside the target (package rootfs),
// so that no name, link or whiteout reaches out of it.
package image
