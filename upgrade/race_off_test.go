//go:build !race

package upgrade

// raceEnabled reports whether the race detector is on.
const raceEnabled = false
