//go:build race

package upgrade

// raceEnabled says whether the race detector watches.
const raceEnabled = true
