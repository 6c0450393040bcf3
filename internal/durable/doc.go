// Package durable replaces files atomically: after a power failure, a file has either its old or its new content. All
// state that a node must not lose is written with it.
//
// The new content is written to a temporary file in the same directory and fsynced, the file is renamed, and the
// directory is fsynced. Without the first fsync, the rename could reach the disk before the content and leave an empty
// file. Without the second, the old content could reappear after WriteFile has returned, and a node would forget a
// promise that it has already sent.
package durable
