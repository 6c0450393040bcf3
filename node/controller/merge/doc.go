// Package merge detects other sites that use the same network token. It reports the conflict and, where the rules
// allow, merges this site into the other one.
package merge
