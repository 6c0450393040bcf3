// Package tree parses YAML into nodes that record their file, line and column, so that every error has a position. It
// is independent of the cloud-config keys.
//
// Input is limited to [MaxDepth] levels, [MaxNodes] values and [MaxText] bytes after alias expansion. [Merge] combines
// the trees of several files. A [Report] collects errors and warnings without revealing possible secrets.
package tree
