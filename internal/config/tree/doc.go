// Package tree reads YAML as people write it: every value knows the file, line and column that it comes from, so that
// whatever is wrong with it is said with its place. It knows no key of a cloud-config.
//
// A text is bounded by [MaxDepth] levels, [MaxNodes] values and [MaxText] bytes once aliases are expanded.
// Trees of several files are
// laid over each other ([Merge]). A [Report] collects what is found, and shows nothing that may be a secret.
package tree
