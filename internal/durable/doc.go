// Package durable replaces files so that a machine which loses power at any moment finds the old content or the new,
// and nothing in between. Everything that a node must not forget is written with it.
//
// The order is what makes it so: the new content is written beside the file and fsynced, then it takes the file's name,
// then the folder is fsynced. Without the first fsync the name could come before the content, and the file would be
// empty. Without the last one the old content could come back after WriteFile has returned: a node would forget a
// promise that others heard.
package durable
