// Package merge detects other sites that use the same network token. It reports the conflict, and ends this site when
// its nodes are to join the other one.
package merge
